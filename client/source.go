package client

import (
	"context"
	"log/slog"
	"time"
)

// Source connects [Consumer.Run] to a broker. The packages under broker/ implement it for Kafka,
// RabbitMQ, SQS and NATS JetStream. Run calls its methods one at a time.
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

// SourceConfig describes the [Consumer.Run] call that opens a [Source].
type SourceConfig struct {
	Consumer    string // the consumer's name
	Concurrency int    // the maximum number of handlers that run at once
	MaxPending  int    // the maximum number of unsettled messages
	Logger      *slog.Logger
}

// Envelope is a message from a [Source], with the means to settle it.
type Envelope struct {
	// Message is passed to the handler. Its Delivery field is ignored.
	Message Message
	// Invalid is the error from extracting the message's key, if any. An invalid message goes to
	// the dead-letter target without running the handler.
	Invalid error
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
