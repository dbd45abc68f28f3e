package client

import "context"

// commitWithGrant records the result of a handler that has succeeded under the grant g.
func (t *task) commitWithGrant(ctx context.Context, g *Grant, w *Work) disposition {
	// Discard the result if the default lease has expired during a pause or a stop. An operator
	// waits for that expiry before repairing data, but the handler is not told of it, so its result
	// may be outdated. The next attempt reports the pause or the stop.
	defaultLeaseExpired := w.Grant == nil && g.remaining() <= 0
	if defaultLeaseExpired && t.consumer.operatorHolds.covers(t.message.Key) {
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
	return t.fail(ctx, g, commitFailure(err))
}

// complete records a successful result. When called by Consumer.Run, it keeps the grant until the
// cluster can accept the result, because releasing the grant would make the handler run again.
func (t *task) complete(ctx context.Context, g *Grant, w *Work) (Receipt, error) {
	r, err := w.commit(ctx, g.complete)
	if !t.consumer.inRun || !t.waitsWithGrant(err) {
		return r, err
	}
	t.consumer.client.config.Log.Warn("waiting to record a message's result",
		logArgs(&t.message, "consumer", t.consumer.name, "err", err)...)
	defer g.keepAlive()()
	for t.waitsWithGrant(err) && ctx.Err() == nil {
		t.consumer.client.driver.Sleep(ctx, t.waitDelay(err))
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
	return !t.consumer.explicitLease && mayCommitLater(err) && stillHoldsGrant(err)
}

func mayCommitLater(err error) bool { return actionFor(err) == actionWait && !isObsolete(err) }

// stillHoldsGrant reports whether the cluster rejected a completion without ending the grant.
func stillHoldsGrant(err error) bool {
	return isTxnFailure(err) ||
		(OutcomeOf(err) == NotApplied && !hasCodeOf(err, ErrUnavailable, ErrFenced, ErrStale, ErrDead))
}
