package kvnats

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// pulledMsg implements [jetstream.Msg], for which nats.go exports no constructor.
type pulledMsg struct{ msg *nats.Msg }

func (m pulledMsg) Metadata() (*jetstream.MsgMetadata, error) {
	parsed, err := m.msg.Metadata()
	if err != nil {
		return nil, err
	}
	return &jetstream.MsgMetadata{
		Sequence: jetstream.SequencePair(parsed.Sequence), Timestamp: parsed.Timestamp,
		NumDelivered: parsed.NumDelivered, NumPending: parsed.NumPending,
		Stream: parsed.Stream, Consumer: parsed.Consumer, Domain: parsed.Domain,
	}, nil
}

func (m pulledMsg) Subject() string      { return m.msg.Subject }
func (m pulledMsg) Headers() nats.Header { return m.msg.Header }
func (m pulledMsg) Data() []byte         { return m.msg.Data }
func (m pulledMsg) Reply() string        { return m.msg.Reply }

func (m pulledMsg) Ack() error                          { return m.msg.Ack() }
func (m pulledMsg) DoubleAck(ctx context.Context) error { return m.msg.AckSync(nats.Context(ctx)) }
func (m pulledMsg) Nak() error                          { return m.msg.Nak() }
func (m pulledMsg) NakWithDelay(d time.Duration) error  { return m.msg.NakWithDelay(d) }
func (m pulledMsg) InProgress() error                   { return m.msg.InProgress() }
func (m pulledMsg) Term() error                         { return m.msg.Term() }
func (m pulledMsg) TermWithReason(why string) error     { return m.msg.Respond([]byte("+TERM " + why)) }
