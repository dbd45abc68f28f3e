package client

import (
	"context"
	"errors"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// task is one delivery of a message, across its attempts. Between attempts it holds no grant or
// goroutine. It is not safe for concurrent use.
type task struct {
	consumer   *Consumer
	message    Message
	supervisor consume.Supervisor // nil unless the task belongs to Run or Replay
	// unrecorded holds a result that the cluster could not accept yet, unless the consumer has an
	// explicit lease. The next attempt commits the result without a grant, and without rerunning the
	// handler.
	unrecorded *Work
	// pauseReports is the value of holds.pauseReports when the latest handler started.
	pauseReports uint64
	// Each of these counters sets the backoff after one kind of attempt that is not a failure of the
	// message: a wait for the cluster or another worker, a lost race, and a failure during an
	// outage.
	waits, races, excused int
	// failures counts the message's failures, including the latest.
	failures uint64
}

var errResultDiscarded = &Error{Op: "handle", Code: CodeNotSent, Outcome: NotApplied,
	Message: "the result was discarded, because the consumer was paused or the message was stopped meanwhile"}

func (c *Consumer) newTask(m Message) *task {
	// A message that may lack its sequence must not become stale permanently.
	if m.Entity != "" && m.Sequence == 0 {
		own := *c
		own.sequenceUnset = true
		c = &own
	}
	return &task{consumer: c, message: m}
}

// attempt runs h at most once and records the result. The consumer must be valid.
func (t *task) attempt(ctx context.Context, h Handler) disposition {
	if err := t.message.Validate(); err != nil {
		return disposition{action: actionDeadLetter, err: err}
	}
	if ctx.Err() != nil {
		return t.dispose(Receipt{}, &Error{Op: "handle", Code: CodeNotSent, Outcome: NotApplied, Cause: grace.ContextError(ctx)})
	}
	if t.needsGrant() {
		t.unrecorded = nil
		return t.attemptWithGrant(ctx, h)
	}
	return t.attemptWithoutGrant(ctx, h)
}

func (t *task) needsGrant() bool {
	c := t.consumer
	switch {
	case c.explicitLease:
		return true
	case c.operatorHolds.covers(t.message.Key): // The rejection of the grant keeps the handler from starting.
		return true
	case t.unrecorded != nil:
		return false
	case c.leaseless:
		return t.supervisor != nil && t.supervisor.Tracked()
	}
	return true
}

// lacksMemoryForGrant reports whether dead letters and unfinished messages have used up the quota that
// a grant needs, but a completed message does not. Only a message without a record gets this error.
func lacksMemoryForGrant(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Quota == "inbox_memory_bytes"
}

// attemptWithoutGrant runs the handler first and only then contacts the cluster, so that a
// successful attempt takes one round trip. If the message is a duplicate, the transaction is
// discarded.
func (t *task) attemptWithoutGrant(ctx context.Context, h Handler) disposition {
	w := t.unrecorded
	t.unrecorded = nil
	var f *attemptFailure
	if w == nil {
		w = t.newWork()
		f = t.runHandler(ctx, w, h)
	}
	ctx, cancel := t.consumer.grace.Extend(ctx)
	defer cancel()
	if f != nil {
		return t.failWithoutGrant(ctx, f)
	}
	// An operator holds a message in order to repair something, so an earlier result may be wrong.
	if t.pauseReports != t.consumer.operatorHolds.pauseReports.Load() {
		return disposition{action: actionWait, rerun: true, err: errResultDiscarded}
	}
	r, err := w.commit(ctx, t.process)
	if isTxnFailure(err) {
		return t.failWithoutGrant(ctx, commitFailure(err))
	}
	if err != nil && !isObsolete(err) && !hasCodeOf(err, ErrPaused, ErrStopped) {
		t.unrecorded = w
	}
	return t.dispose(r, err)
}

func (t *task) process(ctx context.Context, txn *kvoncev1.Txn, r record) (inboxResponse, error) {
	c, m := t.consumer, &t.message
	return c.callCombined(ctx, c.combiners.process, m, &kvoncev1.BatchMessage{Process: c.processOf(m, txn, r)})
}

func (t *task) attemptWithGrant(ctx context.Context, h Handler) disposition {
	g, done, err := t.begin(ctx)
	switch {
	case done != nil:
		return t.dispose(*done, nil)
	case !t.consumer.explicitLease && lacksMemoryForGrant(err):
		t.consumer.warnOfMissingLease()
		return t.attemptWithoutGrant(ctx, h)
	case err != nil:
		return t.dispose(Receipt{}, err)
	}
	defer g.end(context.Canceled)
	if err := t.admit(g); err != nil {
		return t.returnUnused(ctx, g, err)
	}
	w := t.newWork()
	if t.consumer.explicitLease {
		w.Grant = g
	} else {
		g.outliveLease()
	}
	stopRenewing := g.keepAlive()
	f := t.runHandler(ctx, w, h)
	stopRenewing()
	ctx, cancel := grace.Extend(ctx)
	defer cancel()
	if f != nil {
		return t.fail(ctx, g, f)
	}
	return t.commitWithGrant(ctx, g, w)
}

func (t *task) newWork() *Work {
	t.pauseReports = t.consumer.operatorHolds.pauseReports.Load()
	w := t.consumer.newWork(&t.message)
	if t.consumer.external && t.consumer.idempotencyWindow == 0 && !t.ordered() {
		w.reads.warn = t.consumer.warnOfUnorderedGet
	}
	return w
}

// ordered reports whether the message is known to wait for related messages.
func (t *task) ordered() bool {
	return t.message.Entity != "" || consume.HasOrderKey(t.supervisor)
}

// runHandler returns nil if the handler succeeds.
func (t *task) runHandler(ctx context.Context, w *Work, h Handler) *attemptFailure {
	handlerCtx := ctx
	if w.Grant != nil {
		handlerCtx = w.Grant.Context()
		t.consumer.client.leasedHandlers.Add(1)
		defer t.consumer.client.leasedHandlers.Add(-1)
	}
	err := w.run(handlerCtx, t.consumer, h)
	unguarded := w.settleReads(t.consumer)
	if err != nil {
		return t.recheckReads(ctx, w, t.handlerFailure(ctx, handlerCtx, w, err))
	}
	if !t.ordered() && w.mayLoseUpdate(unguarded) {
		t.consumer.warnOfUnguardedPut()
	}
	return nil
}
