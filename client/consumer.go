package client

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/internal/sys/backoff"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Consumer deduplicates messages from an at-least-once queue. It records each message key in the
// cluster's inbox atomically with the message's transaction, so any process can detect a redelivery
// within the retention period (see [Spans]). It is safe for concurrent use and does not need to be
// closed.
//
// Its calls are deduplicated by message key, so any process may safely repeat a call. If a call's
// outcome is unknown, repeat the call.
//
// When more than 16 calls on one Consumer wait for the cluster, they can share batches. Each call
// keeps its own deadline, result, error and fencing token.
type Consumer struct {
	client *Client
	name   string
	mode   mode
	// maxAttempts is 0 if there is no limit. maxAttemptsSet distinguishes an explicit 0 from the
	// default.
	maxAttempts    uint64
	maxAttemptsSet bool
	backoff        backoff.Policy
	// invalid is the first error from an invalid option, or nil. If it is set, no message can be
	// started.
	invalid error
	// operatorHolds is what the consumer knows about pauses and stopped messages.
	operatorHolds *holds
	staleLog      *logthrottle.Counter
	observe       func(Decision) // set by WithObserver, or nil
	privateKeys   bool           // set by WithPrivateKeys
	// direct sends the calls of every method except Run and Replay.
	direct *worker

	warnOfUnorderedGet, warnOfUnguardedPut, warnOfLostRaces, warnOfMissingLease func() // each logs at most once
}

// Consumer returns the consumer with the given name, which can be at most 1,024 bytes long. All
// processes that share a subscription must use the same name. Each consumer deduplicates
// independently.
func (c *Client) Consumer(name string, options ...ConsumerOption) *Consumer {
	consumer := &Consumer{client: c, name: name, backoff: defaultBackoff, operatorHolds: new(holds),
		staleLog: new(logthrottle.Counter)}
	consumer.warnOfUnorderedGet = consumer.warningOnce("Work.Get with WithExternal(0) makes a message uncertain if " +
		"another handler changes the key; give such messages one order key, or update the key without reading it")
	consumer.warnOfUnguardedPut = consumer.warningOnce(
		"a handler puts a key that it read with Client.Get, so concurrent updates can be lost; use Work.Get")
	consumer.warnOfLostRaces = consumer.warningOnce("a handler keeps running again, because a key changes after it " +
		"was read; avoid reading a busy key, or use WithLease if the handler reads it with Client.Get and changes it itself")
	consumer.warnOfMissingLease = consumer.warningOnce("inbox_memory_bytes is exhausted, so new messages run without " +
		"a lease, and concurrent duplicates run the handler; discard dead letters or raise the setting")
	for _, o := range options {
		o(consumer)
	}
	consumer.direct = consumer.newDirectWorker()
	return consumer
}

func (c *Consumer) warningOnce(text string) func() {
	return sync.OnceFunc(func() { c.logger().Warn(text) })
}

// Process atomically runs t, which may be nil, and marks the message as completed. A duplicate is
// not an error: t is skipped, and the receipt has Duplicate set and the original result.
//
// If the message cannot be processed, t has no effect and the error is a [*MessageError] matching
// [ErrInProgress], [ErrConflict], [ErrStale], [ErrUncertain], [ErrDead] or, if a comparison fails
// without [RecordFailed], [ErrCompareFailed].
func (c *Consumer) Process(ctx context.Context, m Message, t *Txn, options ...RecordOption) (Receipt, error) {
	txn, err := t.message("process")
	if err = cmp.Or(err, checkKey("process", &m)); err != nil {
		return Receipt{}, err
	}
	resp, err := c.direct.process(ctx, &m, processOf(&m, txn, recordOf(options)))
	return resp.receipt(), err
}

func (w *worker) process(ctx context.Context, m *Message, call *kvoncev1.Process) (inboxResponse, error) {
	const takesTurns = false
	return w.callCombined(ctx, w.combiners.process, m, takesTurns, &kvoncev1.BatchMessage{Process: call})
}

func processOf(m *Message, txn *kvoncev1.Txn, r record) *kvoncev1.Process {
	return &kvoncev1.Process{Delivery: deliveryOf(m), Txn: txn, Result: r.result, RecordFailed: r.failed,
		ElseBranch: r.elseBranch}
}

// RecordOption configures what is stored with a completed message.
type RecordOption func(*record)

type record struct {
	result     []byte
	failed     bool
	elseBranch bool // see Work.commitGuarded
}

func recordOf(options []RecordOption) (r record) {
	for _, o := range options {
		o(&r)
	}
	return r
}

// RecordResult stores a result that is returned unchanged for every duplicate. By default, the
// result and the transaction's response together must not exceed 1 MiB.
func RecordResult(result []byte) RecordOption { return func(r *record) { r.result = result } }

// RecordFailed completes the message even if a comparison fails, and applies the Else operations.
// By default, a failed comparison changes nothing and the message can be processed again.
func RecordFailed() RecordOption { return func(r *record) { r.failed = true } }

// call sends an inbox call for a message, and reports the result to the log and the observer.
func (w *worker) call(ctx context.Context, op string, m *Message, k *kvoncev1.InboxCall) (inboxResponse, error) {
	return w.callWith(ctx, op, m, func() (inboxResponse, *Error) {
		return w.submit(ctx, w.newCommand(op, []byte(m.Key), k), nil)
	})
}

// callWith is like call, but uses the given function to send the request.
func (w *worker) callWith(
	ctx context.Context, op string, m *Message, send func() (inboxResponse, *Error),
) (inboxResponse, error) {
	start := time.Now()
	w.calls.begin()
	resp, failure := send()
	w.calls.end(ctx.Err() == nil)
	err := w.conclude(op, m, &resp, failure, start)
	if resp.wantsPayload(m) {
		w.attach(ctx, m, resp.payloadLimit())
	}
	return resp, err
}

// conclude reports the response to a message's call, or the failure of its request, and returns the
// call's error.
func (c *Consumer) conclude(op string, m *Message, resp *inboxResponse, failure *Error, start time.Time) error {
	var err error
	if failure != nil {
		err = failure
	} else {
		err = resp.failure(op, m)
	}
	c.operatorHolds.note(op, m.Key, resp, err)
	c.reportDecision(op, m, resp, err, time.Since(start))
	if resp.result().GetStatus() == kvoncev1.InboxResult_STALE {
		c.logStale(m, resp.result().GetSameSequence())
	}
	return err
}

// logStale logs that a stale message was dropped. It always warns if the producer is probably at
// fault.
func (c *Consumer) logStale(m *Message, sameSequence bool) {
	log := c.logger().With(c.logArgs(m, "entity", m.Entity, "sequence", m.Sequence)...)
	switch {
	case m.Sequence == 0:
		log.Warn("stale message has sequence 0; set Message.Sequence whenever Entity is set")
	case sameSequence:
		log.Warn("dropped a stale message: another message had the same sequence; increase it for every message")
	default:
		c.staleLog.Log(log, "dropped a stale message: its sequence is not above the last one applied for its entity",
			"none if newer messages replace older ones; otherwise reconcile the stale keys "+
				"(docs/concepts/message-keys.md)")
	}
}

// attach adds a prefix of the message body to a new dead letter. A failure is only logged, because
// the dead letter still records the fingerprints of this message and of the original.
func (w *worker) attach(ctx context.Context, m *Message, limit int) {
	_, err := w.call(ctx, "attach", m, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Attach{Attach: &kvoncev1.Attach{
		Fingerprint: fingerprintOf(m), Payload: payloadOf(m, limit), PayloadBytes: uint64(len(m.Body))}}})
	if err != nil {
		w.logger().Warn("failed to attach the payload to a dead letter", w.logArgs(m, "err", err)...)
	}
}

// newCommand returns the command for one message's call.
func (c *Consumer) newCommand(op string, key []byte, k *kvoncev1.InboxCall) engine.Command {
	k.Consumer = []byte(c.name)
	k.MessageKey = key
	return c.commandOf(op, &kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: k}})
}

func (c *Consumer) commandOf(op string, pb *kvoncev1.Command) engine.Command {
	// The driver reads a begin call again, and a dial option may add an interceptor that reads any.
	opaque := pb.GetInbox().GetBegin() == nil && len(c.client.config.DialOptions) == 0
	return engine.Command{Op: op, Opaque: opaque, Proto: pb}
}

// submit sends an inbox command, and waits until the cluster responds or ctx is done. The earlier
// request, which may be nil, may already have done the command's work.
func (c *Consumer) submit(ctx context.Context, cmd engine.Command, earlier *engine.LostRequest) (inboxResponse, *Error) {
	r, err := c.client.driver.WriteKeyed(ctx, cmd, earlier)
	return inboxResponse(r), err
}
