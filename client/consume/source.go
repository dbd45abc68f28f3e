package consume

import (
	"context"
	"log/slog"
	"time"
)

// Source connects [Run] to a broker. The packages under broker/ implement it. Run calls its methods
// one at a time.
type Source interface {
	// Open checks the configuration, including the dead-letter target, and subscribes. If it fails,
	// no message has been consumed. ctx applies only to this call.
	Open(ctx context.Context, config SourceConfig) error
	// Receive waits for messages and returns at most limit of them, in the broker's order. It may
	// return none. It must retry transient failures itself, because any error stops Run. After ctx
	// is cancelled, it must still be possible to settle the messages that were received earlier.
	Receive(ctx context.Context, limit int) ([]Envelope, error)
	// Close flushes acknowledgements and returns buffered messages to the broker. Run calls it
	// after it has settled every message.
	Close(ctx context.Context) error
}

// SourceConfig describes the [Run] call that opens a [Source].
type SourceConfig struct {
	Consumer    string // the consumer's name
	Concurrency int    // the maximum number of handlers that run at once
	MaxPending  int    // the maximum number of unsettled messages
	// MaxPendingBytes is the maximum total size of the unsettled messages.
	MaxPendingBytes int
	Logger          *slog.Logger
}

// Envelope is a message from a [Source], with the means to settle it.
type Envelope struct {
	// Message is passed to the handler. Its Delivery field is ignored.
	Message Message
	// Invalid is the error from extracting the message's key, if any. An invalid message goes to
	// the dead-letter target without running the handler.
	Invalid error
	// Extract, if not nil, repeats that extraction. While Invalid is marked with [RetryLater], Run
	// calls it with a backoff to replace Message, Invalid and OrderKey. Replay never calls it.
	Extract func() Envelope
	// OrderKey groups messages that must be handled one at a time, in order. An empty OrderKey
	// means that the message is unordered. Run also orders messages with the same Message.Entity,
	// but those messages do not have to lose ownership together.
	OrderKey string
	// HeartbeatInterval is how often Run calls Heartbeat until the message is settled. 0 disables
	// heartbeats.
	HeartbeatInterval time.Duration
	// Ownership, if not nil, is cancelled when the broker takes the message back, for example after
	// a rebalance or a disconnect. Run lets a running handler finish, but starts no new attempt. To
	// preserve their order, messages with the same OrderKey must lose ownership together.
	Ownership context.Context
	Settler   Settler
	// Redelivered reports that a worker may have crashed while it had the message. Run then records
	// each attempt before it starts the handler, which costs one more write. Without this field,
	// Run can find a message that crashes its workers only if the store tracks every attempt.
	Redelivered bool
	// Copy is set only by [DeadLetterSource.DeadLetters].
	Copy DeadLetterCopy
}

// DeadLetterSource is a [Source] that supports [Replay].
type DeadLetterSource interface {
	Source
	// DeadLetters returns an unopened source for the dead-letter target. It differs from other
	// sources as follows:
	//
	//   - It delivers each dead letter that exists when it is opened at most once. After the last
	//     one, Receive returns [io.EOF], unwrapped.
	//   - It restores a message's original route and headers before it extracts the key, and sets
	//     [Envelope.Copy].
	//   - Ack removes the dead letter, if the broker can do that. Release leaves it unchanged for a
	//     later replay, and may be called at any time. DeadLetter is never called.
	DeadLetters() Source
}

// DeadLetterCopy describes a message in a dead-letter target.
type DeadLetterCopy struct {
	// Consumer is the name of the consumer that dead-lettered the message, or empty if the copy has
	// no label, for example because the broker moved it.
	Consumer string
	// Time is when the message was published. If the broker does not keep that, it is when the
	// message was dead-lettered. It is zero if both are unknown.
	Time time.Time
	// Reason is the start of the text of the error that was passed to [Settler.DeadLetter], if known.
	Reason string
	// Code is the code of that error, if known.
	Code Code
	// ID helps an operator find the copy, such as a partition and an offset. It may be empty.
	ID string
}

// Settler reports the result of one delivery to the broker. Run finishes every delivery with either
// Ack or Release, and sends no heartbeat after that. Heartbeat may run concurrently with
// DeadLetter. Calls for different deliveries are concurrent, and must return when their context is
// done.
type Settler interface {
	// Heartbeat prevents the broker from redelivering the message.
	Heartbeat(ctx context.Context) error
	// DeadLetter copies the whole message to the dead-letter target and waits for the broker's
	// confirmation. It does not acknowledge the message: Run retries DeadLetter until it succeeds,
	// and then calls Ack.
	DeadLetter(ctx context.Context, reason error) error
	// Ack removes the message from the queue. If it fails, the broker redelivers a duplicate.
	Ack(ctx context.Context) error
	// Release returns the message to the broker for redelivery. Run calls it only on shutdown or
	// after a loss of ownership. Messages with the same OrderKey are released oldest first.
	Release(ctx context.Context) error
}
