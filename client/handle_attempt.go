package client

import (
	"context"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
)

// task is one delivery of a message, across its attempts. Between attempts it holds no grant or
// goroutine. It is not safe for concurrent use.
type task struct {
	worker     *worker
	message    Message
	supervisor consume.Supervisor // nil unless the task belongs to Run or Replay
	// unrecorded holds a result that the cluster could not accept yet, unless the lease is
	// visible. The next attempt commits the result without a grant, and without rerunning the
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

func (w *worker) newTask(m Message) *task { return &task{worker: w, message: m} }

// attempt runs h at most once and records the result. The consumer must be valid. In each step, the
// grant is nil if the handler runs without a lease.
func (t *task) attempt(ctx context.Context, h Handler) disposition {
	if err := t.message.Validate(); err != nil {
		return disposition{action: actionDeadLetter, err: err}
	}
	if ctx.Err() != nil {
		return t.dispose(Receipt{}, notSent(grace.ContextError(ctx)))
	}

	grant, decided := t.acquireIfNeeded(ctx)
	if decided != nil {
		return *decided
	}
	if grant != nil {
		defer grant.end(context.Canceled)
	}

	work, failure := t.run(ctx, grant, h)

	ctx, cancel := t.worker.grace.Extend(ctx) // Finished work is recorded even if ctx is done.
	defer cancel()
	if failure != nil {
		return t.settleFailure(ctx, grant, failure)
	}
	if grant == nil {
		return t.commitWithoutGrant(ctx, work)
	}
	return t.commitWithGrant(ctx, grant, work)
}

// notSent returns the error of an attempt whose handler did not start.
func notSent(cause error) error {
	return &Error{Op: "handle", Code: CodeNotSent, Outcome: NotApplied, Cause: cause}
}

// run calls the handler, unless an earlier attempt has left its result.
func (t *task) run(ctx context.Context, g *Grant, h Handler) (*Work, *attemptFailure) {
	if w := t.unrecorded; w != nil {
		t.unrecorded = nil
		return w, nil
	}
	w := t.newWork()
	if g != nil {
		if !g.terms.hidden {
			w.Grant = g
		}
		stopRenewing := g.keepAlive()
		defer stopRenewing()
	}
	return w, t.runHandler(ctx, w, h)
}

func (t *task) newWork() *Work {
	t.pauseReports = t.worker.operatorHolds.pauseReports.Load()
	reads := &readSet{client: t.worker.client, calls: t.worker.calls}
	if m := t.worker.mode; m.isExternal() && m.windowMs == 0 && !t.ordered() {
		reads.warn = t.worker.warnOfUnorderedGet
	}
	return newWork(&t.message, reads)
}

// mayLackSequence reports whether the message's sequence of 0 may be an omission.
func (t *task) mayLackSequence() bool { return t.message.Entity != "" && t.message.Sequence == 0 }

// ordered reports whether the message is known to wait for related messages.
func (t *task) ordered() bool {
	return t.message.Entity != "" || consume.HasOrderKey(t.supervisor)
}

// runHandler returns nil if the handler succeeds.
func (t *task) runHandler(ctx context.Context, w *Work, h Handler) *attemptFailure {
	handlerCtx := ctx
	if w.Grant != nil {
		handlerCtx = w.Grant.Context()
	}
	t.worker.client.runningHandlers.Add(1)
	defer t.worker.client.runningHandlers.Add(-1)
	err := w.run(handlerCtx, t.worker.Consumer, h)
	unguarded := w.settleReads(t.worker.mode)
	if err != nil {
		return t.recheckReads(ctx, w, t.handlerFailure(ctx, handlerCtx, w, err))
	}
	if !t.ordered() && w.mayLoseUpdate(unguarded) {
		t.worker.warnOfUnguardedPut()
	}
	return nil
}
