// Package conformance is the test suite that every broker adapter must pass.
//
// Each case runs worker processes against the broker and a three-node kvonce cluster, injects a
// fault while messages are in flight, and audits a ledger: every message must be applied once or be
// intact in the dead-letter queue.
//
// An adapter's tests call [Main] from TestMain, and [Run] with a [Driver]. The tests of another
// [Store] call [MainWithStore] and [RunWithStore].
package conformance

import (
	"context"
	"testing"
	"time"

	"github.com/kvonce/kvonce/client"
)

// KeyHeader is the header that contains a test message's business key.
const KeyHeader = "business-key"

// OrderHeader is the header from which an adapter takes its order key, unless Driver.Ordered is
// set. Most test messages do not have it.
const OrderHeader = "order-key"

// Driver connects the suite to a running broker.
type Driver struct {
	// Name is passed to workers, for test binaries that have several drivers.
	Name string
	// Addr is the broker's host and port. Workers reach it through a TCP proxy.
	Addr string
	// NewQueue creates an empty queue and its dead-letter queue. name is unique and consists of
	// lowercase letters, digits and hyphens. Cases call NewQueue concurrently.
	NewQueue func(t *testing.T, name string) Queue
	// KillLeader kills the server that leads the queue or a part of it, and returns a function that
	// starts the server again and waits until it has caught up. It is nil for a single server.
	KillLeader func(t *testing.T, queue string) (restart func())
	// RollingRestart stops each server cleanly and starts it again, one at a time. It calls
	// whileDown once for each stopped server. It is nil for a single server.
	RollingRestart func(t *testing.T, whileDown func())
	// Ordered reports whether the messages of one Group are handled in order, even across workers.
	Ordered bool
	// RedeliveryTimeout is how long the broker waits for a heartbeat before it redelivers a
	// message.
	RedeliveryTimeout time.Duration
	// KeepsReplayed reports that the broker cannot delete a dead letter after its replay.
	KeepsReplayed bool
	// Costly reports that the broker needs much CPU time. Only a full run then includes the cases
	// that test the inbox more than the adapter; see internal/testkit/slow.
	Costly bool
}

// Message is a message as the broker stores it. Its body and headers are valid UTF-8.
type Message struct {
	// Group is the unit of ordering, such as a Kafka record key. Only drivers with Ordered set
	// store it.
	Group   string
	Headers map[string]string
	Body    []byte
}

// Queue is the producer's and operator's view of a queue. It does not use the proxy.
type Queue interface {
	// Publish stores the messages in order, each with a new broker ID, and waits for confirmation.
	Publish(ctx context.Context, messages []Message) error
	// PublishDeadLetters is like Publish, but for the dead-letter queue.
	PublishDeadLetters(ctx context.Context, messages []Message) error
	// Backlog counts the unacknowledged messages. It may omit messages that are held by a running
	// worker, if the broker cannot report them.
	Backlog(ctx context.Context) (int, error)
	// TakeDeadLetters returns the dead letters that no earlier call has returned, with all their
	// headers. It does not wait for more.
	TakeDeadLetters(ctx context.Context) ([]Message, error)
}

// Endpoint specifies the queue that a worker process consumes.
type Endpoint struct {
	Broker string // Driver.Name
	Addr   string // the proxy's address; all of the worker's broker connections must use it
	Queue  string // the name passed to NewQueue
	Defect string // the name passed to ExpectLoss, or empty
}

// Connect creates the adapter in a worker process. The adapter reads message keys from KeyHeader.
// The worker calls disconnect after Consumer.Run returns.
type Connect func(ctx context.Context, endpoint Endpoint) (source client.Source, disconnect func(), err error)
