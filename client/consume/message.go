package consume

import (
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/wire/keycheck"
)

// Message is a message delivered by a queue.
type Message struct {
	// Key is the deduplication key, of at most 4,096 bytes. Use a business key such as
	// "order-9527/payment", or an ID that the producer reuses when it retries. Never use a broker's
	// delivery ID or log offset: those change when a message is republished or moved to another
	// queue, so it would be applied twice.
	Key string
	// Body is the content. The cluster receives only a prefix, and only for a dead letter.
	Body []byte
	// Fingerprint, of at most 64 bytes, distinguishes different messages with the same key. The
	// default is the SHA-256 of Body. Set it if the same message can have different encodings.
	Fingerprint []byte
	// Entity and Sequence put messages in order, using sequence numbers that the producer assigns.
	// A message is stale, and is never applied, unless its Sequence is higher than the last
	// sequence number applied for its entity. An empty Entity disables ordering. If the entity's
	// last applied message and this one both have Sequence 0, Run and Handle assume that it was
	// omitted, and dead-letter this one as invalid. After a higher sequence, a 0 may simply be late,
	// so it is stale and causes a warning.
	Entity   string
	Sequence uint64
	// CorrelationID appears in logs and dead letters. The cluster stores its first 1,024 bytes.
	CorrelationID string
	// Topic is where the message was published: a Kafka topic, a NATS subject, a RabbitMQ routing
	// key or the name of an SQS queue. Headers holds its headers or attributes, and may be nil. The
	// broker adapters set both for the handler. Neither is part of the fingerprint or sent to the
	// cluster.
	Topic   string
	Headers Headers
	// Delivery, if not nil, is how client.Consumer.Handle responds to the queue. Other calls
	// ignore it.
	Delivery Delivery
}

// Validate returns an error that matches [ErrInvalid] if no inbox would accept the message, because
// it has no key, has a sequence number but no entity, or exceeds a limit. A key or entity is also
// invalid if it is a placeholder such as "<nil>" or "null", or contains a rounded floating-point number.
func (m *Message) Validate() error {
	switch {
	case m.Key == "":
		return invalidMessage("the message has no key")
	case len(m.Key) > inboxlimits.MessageKeyBytes:
		return messageFieldTooLong("key", m.Key)
	case len(m.Entity) > inboxlimits.MessageKeyBytes:
		return messageFieldTooLong("entity", m.Entity)
	case len(m.Fingerprint) > inboxlimits.FingerprintBytes:
		return invalidMessage(fmt.Sprintf("Message.Fingerprint has %d bytes, but the limit is %d; use a shorter hash",
			len(m.Fingerprint), inboxlimits.FingerprintBytes))
	case m.Entity == "" && m.Sequence != 0:
		return invalidMessage("the message has a sequence number but no entity")
	}
	if problem := keycheck.Problem(m.Key, m.Entity); problem != "" {
		return invalidMessage(problem)
	}
	return nil
}

func messageFieldTooLong(field, value string) error {
	return &Error{Op: "handle", Code: "KEY_TOO_LONG", Outcome: NotApplied,
		Limit: inboxlimits.MessageKeyBytes, Cause: ErrInvalid,
		Message: fmt.Sprintf("the message %s has %d bytes, but the limit is %d",
			field, len(value), inboxlimits.MessageKeyBytes)}
}

func invalidMessage(problem string) error {
	return &Error{Op: "handle", Code: "INVALID_ARGUMENT", Outcome: NotApplied, Message: problem}
}

// logArgs returns the attributes that identify the message in a log, followed by args.
func (m *Message) logArgs(args ...any) []any { return label.LogArgs(m.Key, m.CorrelationID, args...) }

// Delivery reports a message's result to its queue. client.Consumer.Handle makes exactly one method
// call per delivery. If that call fails, the error is only logged, because the resulting redelivery
// is deduplicated.
type Delivery interface {
	// Ack acknowledges the message, so that the queue does not redeliver it.
	Ack() error
	// Retry requests redelivery after at least the given delay. A queue that limits delivery
	// attempts may wait longer, and should keep the message until an operator has had time to act.
	Retry(delay time.Duration) error
	// DeadLetter stops redelivery of a message that was not processed. The cluster normally has a
	// dead letter for the message. If reason matches [ErrInvalid], the cluster could not store the
	// message, so DeadLetter must keep a copy.
	DeadLetter(reason error) error
}
