package kvnats

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

var (
	labelNames = []string{
		subjectHeader, adapter.ConsumerHeader, sourceHeader, adapter.ReasonHeader, timestampHeader, sequenceHeader,
		adapter.CodeHeader,
	}
	// knownInstructions holds the beginnings of JetStream's common header names, after
	// serverPrefix.
	knownInstructions = []string{"Msg-Id", "Expected-", "Rollup", "TTL"}

	errNoMetadata = errors.New("the dead letter does not have the original message's sequence number and timestamp")
)

// restoredMsg presents a dead letter to the user's functions as the message that it was.
type restoredMsg struct {
	subject  string // empty if the dead letter has no label for it
	header   nats.Header
	data     []byte
	metadata *jetstream.MsgMetadata // nil if the dead letter has no labels for it
}

// sourceName identifies the source. It includes the JetStream consumer, because consumers of one
// stream can select different subjects for different handlers.
func (c Config) sourceName() string { return c.Stream + "/" + c.Consumer }

func (c Config) restore(letter *jetstream.RawStreamMsg) *restoredMsg {
	msg := &restoredMsg{
		subject: letter.Header.Get(subjectHeader),
		header:  restoreHeader(letter.Header),
		data:    letter.Data,
	}
	if sequence, err := strconv.ParseUint(letter.Header.Get(sequenceHeader), 10, 64); err == nil {
		msg.metadata = &jetstream.MsgMetadata{
			Sequence: jetstream.SequencePair{Stream: sequence}, Timestamp: publishTime(letter),
			Stream: c.Stream, Consumer: c.Consumer,
		}
	}
	return msg
}

type lostField = adapter.Lost[restoredMsg]

// lostFields returns the fields that could not be restored.
func (m *restoredMsg) lostFields() (lost []lostField) {
	if m.subject == "" {
		lost = append(lost, lostField{Field: "subject", Vary: func(m *restoredMsg) { m.subject = adapter.OtherRoute }})
	}
	if m.metadata == nil {
		lost = append(lost, lostField{Field: "metadata", Vary: func(m *restoredMsg) {
			m.metadata = &jetstream.MsgMetadata{Sequence: jetstream.SequencePair{Stream: 1}, Timestamp: time.Unix(1, 0)}
		}})
	}
	return append(lost, lostField{Field: "consumer sequence number", Vary: func(m *restoredMsg) {
		metadata := *m.metadata
		metadata.Sequence.Consumer++
		m.metadata = &metadata
	}})
}

// restoreHeader removes the labels and undoes the renaming. A producer can also use inertPrefix for
// its own headers, so one that may be the producer's appears under both names.
func restoreHeader(stored nats.Header) nats.Header {
	header := make(nats.Header, len(stored))
	for name, values := range stored {
		rest, renamed := strings.CutPrefix(name, inertPrefix)
		if renamed && stored[serverPrefix+rest] == nil {
			header[serverPrefix+rest] = values
			if slices.ContainsFunc(knownInstructions, func(known string) bool { return strings.HasPrefix(rest, known) }) {
				continue
			}
		}
		if !slices.Contains(labelNames, name) {
			header[name] = values
		}
	}
	return header
}

// publishTime returns when the message was published, or else when it was dead-lettered.
func publishTime(letter *jetstream.RawStreamMsg) time.Time {
	if published, err := time.Parse(time.RFC3339Nano, letter.Header.Get(timestampHeader)); err == nil {
		return published
	}
	return letter.Time
}

// Metadata fails instead of describing the dead letter, because a key or an entity's sequence
// number that is derived from the wrong stream could belong to another message.
func (m *restoredMsg) Metadata() (*jetstream.MsgMetadata, error) {
	if m.metadata == nil {
		return nil, errNoMetadata
	}
	return m.metadata, nil
}

func (m *restoredMsg) Subject() string      { return m.subject }
func (m *restoredMsg) Headers() nats.Header { return m.header }
func (m *restoredMsg) Data() []byte         { return m.data }

// The user's functions must not acknowledge the message.

func (*restoredMsg) Reply() string                    { return "" }
func (*restoredMsg) Ack() error                       { return jetstream.ErrMsgNoReply }
func (*restoredMsg) DoubleAck(context.Context) error  { return jetstream.ErrMsgNoReply }
func (*restoredMsg) Nak() error                       { return jetstream.ErrMsgNoReply }
func (*restoredMsg) NakWithDelay(time.Duration) error { return jetstream.ErrMsgNoReply }
func (*restoredMsg) InProgress() error                { return jetstream.ErrMsgNoReply }
func (*restoredMsg) Term() error                      { return jetstream.ErrMsgNoReply }
func (*restoredMsg) TermWithReason(string) error      { return jetstream.ErrMsgNoReply }
