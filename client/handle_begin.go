package client

import (
	"context"
	"slices"
)

// begin acquires a grant for the handler. If the grant arrives late, begin renews its lease.
func (t *task) begin(ctx context.Context) (*Grant, *Receipt, error) {
	waiting, cancel := t.beginContext(ctx)
	defer cancel()
	g, done, err := t.consumer.Begin(waiting, t.message)
	if g == nil {
		return nil, done, err
	}
	g.parent = ctx // an interruption does not cancel a running handler
	if t.consumer.extended && g.untilRenewal() <= 0 {
		renewing, cancel := context.WithTimeout(waiting, g.remaining())
		defer cancel()
		_ = g.Extend(renewing) // Ignore the error, because the grant's context shows whether the grant is still usable.
	}
	return g, nil, nil
}

// beginContext returns a context that limits the wait for a grant. After an interruption, Run keeps
// waiting for the grace period, because a grant that is in flight must be released before the
// process exits. Otherwise its message may become uncertain.
func (t *task) beginContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if len(t.interrupts) == 0 {
		return ctx, func() {}
	}
	ctx, interrupt := context.WithCancel(ctx)
	stops := make([]func() bool, len(t.interrupts))
	for i, c := range t.interrupts {
		stops[i] = context.AfterFunc(c, interrupt)
	}
	ctx, cancel := withGrace(ctx)
	return ctx, func() {
		for _, stop := range stops {
			stop()
		}
		cancel()
		interrupt()
	}
}

// interruption returns the reason why the handler must not start with the grant g, or nil if the
// handler may start.
func (t *task) interruption(g *Grant) error {
	for _, ctx := range append(slices.Clip(t.interrupts), g.Context()) {
		if ctx.Err() != nil {
			return &Error{Op: "handle", Code: CodeNotSent, Outcome: NotApplied, Cause: contextError(ctx)}
		}
	}
	return nil
}

// returnUnused ends a grant whose handler never started, without counting a failure.
func (t *task) returnUnused(ctx context.Context, g *Grant, reason error) disposition {
	ctx, cancel := withGrace(ctx)
	defer cancel()
	d := t.fail(ctx, g, &attemptFailure{err: NotSent(reason), action: actionWait})
	if d.action == actionWait {
		d.err = reason // Report the original reason, because the handler itself did not fail.
	}
	return d
}
