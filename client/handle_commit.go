package client

import (
	"context"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// commitWithoutGrant records the result of a handler that ran without a lease, in one round trip. If
// the message is a duplicate, the transaction is discarded.
func (t *task) commitWithoutGrant(ctx context.Context, w *Work) disposition {
	// An operator holds a message in order to repair something, so an earlier result may be wrong.
	if t.pauseReports != t.worker.operatorHolds.pauseReports.Load() {
		return disposition{action: actionWait, rerun: true, err: errResultDiscarded}
	}
	r, err := w.commit(ctx, t.process)
	if isTxnFailure(err) {
		return t.settleFailure(ctx, nil, commitFailure(err))
	}
	if err != nil && !isObsolete(err) && !hasCodeOf(err, ErrPaused, ErrStopped) {
		t.unrecorded = w
	}
	return t.dispose(r, err)
}

func (t *task) process(ctx context.Context, txn *kvoncev1.Txn, r record) (inboxResponse, error) {
	call := processOf(&t.message, txn, r)
	call.Delivery.SequenceUnset = t.mayLackSequence()
	return t.worker.process(ctx, &t.message, call)
}

// commitWithGrant records the result of a handler that has succeeded under the grant g.
func (t *task) commitWithGrant(ctx context.Context, g *Grant, w *Work) disposition {
	// Discard the result if the default lease has expired during a pause or a stop. An operator
	// waits for that expiry before repairing data, but the handler is not told of it, so its result
	// may be outdated. The next attempt reports the pause or the stop.
	defaultLeaseExpired := g.terms.hidden && g.remaining() <= 0
	if defaultLeaseExpired && t.worker.operatorHolds.covers(t.message.Key) {
		d := t.returnUnused(ctx, g, errResultDiscarded)
		d.rerun = d.action == actionWait
		return d
	}
	r, err := t.complete(ctx, g, w)
	if !stillHoldsGrant(err) {
		return t.dispose(r, err)
	}
	if t.waitsWithoutGrant(err) {
		t.unrecorded = w
	}
	return t.settleFailure(ctx, g, commitFailure(err))
}

// complete records a successful result. When called by Consumer.Run, it keeps the grant until the
// cluster can accept the result, because releasing the grant would make the handler run again.
func (t *task) complete(ctx context.Context, g *Grant, w *Work) (Receipt, error) {
	r, err := w.commit(ctx, g.complete)
	if !t.worker.inRun || !t.waitsWithGrant(err) {
		return r, err
	}
	t.worker.client.config.Log.Warn("waiting to record a message's result",
		logArgs(&t.message, "consumer", t.worker.name, "err", err)...)
	defer g.keepAlive()()
	for t.waitsWithGrant(err) && ctx.Err() == nil {
		t.worker.client.driver.Sleep(ctx, t.waitDelay(err))
		r, err = w.commit(ctx, g.complete)
	}
	return r, err
}

func (t *task) waitsWithGrant(err error) bool {
	return mayCommitLater(err) && !t.waitsWithoutGrant(err)
}

// waitsWithoutGrant reports whether a result that the cluster has rejected for now, as with a full key
// space, waits for the next attempt. That frees the worker for other messages, which may make room.
func (t *task) waitsWithoutGrant(err error) bool {
	return !t.worker.mode.showsLease() && mayCommitLater(err) && stillHoldsGrant(err)
}

func mayCommitLater(err error) bool { return actionFor(err) == actionWait && !isObsolete(err) }

// stillHoldsGrant reports whether the cluster rejected a completion without ending the grant.
func stillHoldsGrant(err error) bool {
	return isTxnFailure(err) ||
		(OutcomeOf(err) == NotApplied && !hasCodeOf(err, ErrUnavailable, ErrFenced, ErrStale, ErrDead))
}
