package kvnats

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// subjectHeader holds a dead letter's original subject.
const subjectHeader = "kvonce-subject"

// Headers that start with serverPrefix are instructions to a stream, so dead letters replace that
// prefix with inertPrefix. Otherwise Nats-Msg-Id could discard the dead letter,
// Nats-Expected-Stream could reject it, Nats-TTL could expire it, and Nats-Rollup could delete
// other dead letters. Both prefixes have the same length, so that a message of the maximum size
// still fits.
const (
	serverPrefix = "Nats-"
	inertPrefix  = "Orig-"
)

// JetStream error codes for which nats.go defines no constants.
const (
	codeMessageTooLarge jetstream.ErrorCode = 10054
	codeHeaderTooLarge  jetstream.ErrorCode = 10097
)

// delivery implements client.Settler. Acknowledgements are asynchronous, and Close flushes them. A
// message can still be acknowledged after a reconnect, so the envelope does not need an Ownership
// context.
type delivery struct {
	source *Source
	msg    jetstream.Msg
}

func (d delivery) Heartbeat(context.Context) error { return d.msg.InProgress() }

func (d delivery) Ack(context.Context) error { return d.msg.Ack() }

// Release returns the message to the broker. It stops pulling first, so that the message goes to
// another worker.
func (d delivery) Release(context.Context) error {
	return errors.Join(d.source.stopPull(), d.msg.Nak())
}

// label is a header that describes a dead letter.
type label struct{ name, value string }

func (d delivery) DeadLetter(ctx context.Context, reason error) error {
	labels := []label{ // most important first
		{subjectHeader, d.msg.Subject()},
		{adapter.ConsumerHeader, adapter.HeaderValue(d.source.run.Consumer)},
		{adapter.ReasonHeader, adapter.HeaderValue(reason.Error())},
	}
	err := d.publishCopy(ctx, labels)
	for tooLarge(err) && len(labels) > 0 {
		labels = labels[:len(labels)-1]
		err = d.publishCopy(ctx, labels)
	}
	if err != nil {
		return fmt.Errorf("kvnats: publish to dead-letter subject %q: %w", d.source.config.DeadLetterSubject, err)
	}
	return nil
}

func (d delivery) publishCopy(ctx context.Context, labels []label) error {
	letter := nats.NewMsg(d.source.config.DeadLetterSubject)
	letter.Data = d.msg.Data()
	for name, values := range d.msg.Headers() {
		if rest, found := strings.CutPrefix(name, serverPrefix); found {
			name = inertPrefix + rest
		}
		letter.Header[name] = append(letter.Header[name], values...)
	}
	for _, l := range labels {
		letter.Header.Set(l.name, l.value)
	}
	_, err := d.source.config.JetStream.PublishMsg(ctx, letter)
	return err
}

func tooLarge(err error) bool {
	if api, ok := errors.AsType[*jetstream.APIError](err); ok {
		return api.ErrorCode == codeMessageTooLarge || api.ErrorCode == codeHeaderTooLarge
	}
	return errors.Is(err, nats.ErrMaxPayload)
}
