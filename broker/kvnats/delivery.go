package kvnats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// These headers hold what the source stream knew about a dead letter.
const (
	subjectHeader   = "kvonce-subject"
	timestampHeader = "kvonce-timestamp" // when the message was published, in RFC 3339 format
	sequenceHeader  = "kvonce-sequence"
	sourceHeader    = "kvonce-source" // see Config.sourceName
)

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

// delivery implements consume.Settler. Acknowledgements are asynchronous, and Close flushes them. A
// message can still be acknowledged after a reconnect, so the envelope does not need an Ownership
// context.
type delivery struct {
	source *Source
	msg    jetstream.Msg
}

func (d delivery) Heartbeat(context.Context) error { return d.msg.InProgress() }

func (d delivery) Ack(context.Context) error { return d.msg.Ack() }

// Release returns the message to the broker. It stops pulling first, so that the message goes to
// another worker. JetStream redelivers in the order of release, so if the order matters, the
// buffered messages, which are the newest, wait for Close.
func (d delivery) Release(ctx context.Context) error {
	return errors.Join(d.source.stopPull(ctx, d.source.config.OrderKey == nil), d.msg.Nak())
}

// label is a header that describes a dead letter.
type label struct{ name, value string }

func (d delivery) DeadLetter(ctx context.Context, reason error) error {
	labels := []label{ // most important first
		{subjectHeader, d.msg.Subject()},
		{adapter.ConsumerHeader, adapter.HeaderValue(d.source.run.Consumer)},
		{sourceHeader, d.source.config.sourceName()},
		{adapter.ReasonHeader, adapter.HeaderValue(reason.Error())},
	}
	if metadata, err := d.msg.Metadata(); err == nil {
		labels = append(labels,
			label{timestampHeader, metadata.Timestamp.UTC().Format(time.RFC3339Nano)},
			label{sequenceHeader, strconv.FormatUint(metadata.Sequence.Stream, 10)})
	}
	if code := adapter.CodeValue(reason); code != "" {
		labels = append(labels, label{adapter.CodeHeader, code})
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
		if slices.Contains(labelNames, name) {
			continue // A republished dead letter has labels that no longer apply.
		}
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
