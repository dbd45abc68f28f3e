package client

import (
	"context"
	"errors"
	"slices"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
)

// acquireIfNeeded returns a grant, or a disposition if the handler must not start, as for a duplicate.
// It returns neither if the handler runs without a lease.
func (t *task) acquireIfNeeded(ctx context.Context) (*Grant, *disposition) {
	start := attemptStart{
		held:      t.worker.operatorHolds.covers(t.message.Key),
		hasResult: t.unrecorded != nil,
		tracked:   t.worker.mode.kind == noLease && t.supervisor != nil && t.supervisor.Tracked(),
	}
	if !t.worker.mode.needsGrant(start) {
		return nil, nil
	}
	t.unrecorded = nil
	g, done, err := t.acquireWhenAdmitted(ctx)
	switch {
	case done != nil:
		return nil, new(t.dispose(*done, nil))
	case !t.worker.mode.showsLease() && lacksMemoryForGrant(err):
		t.worker.warnOfMissingLease()
		return nil, nil
	case err != nil:
		return nil, new(t.dispose(Receipt{}, err))
	}
	if err := t.admit(g); err != nil {
		defer g.end(context.Canceled)
		return nil, new(t.returnUnused(ctx, g, err))
	}
	return g, nil
}

// lacksMemoryForGrant reports whether dead letters and unfinished messages have used up the quota that
// a grant needs, but a completed message does not. Only a message without a record gets this error.
func lacksMemoryForGrant(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Quota == "inbox_memory_bytes"
}

// acquireForHandler requests a grant, and renews its lease if it arrives late.
func (t *task) acquireForHandler(ctx context.Context) (*Grant, *Receipt, error) {
	waiting, cancel := t.beginContext(ctx)
	defer cancel()
	terms := t.terms()
	terms.alone = t.supervisor != nil && t.supervisor.Alone()
	for {
		g, done, err := t.worker.acquire(waiting, t.message, terms)
		if g == nil {
			return nil, done, err
		}
		g.parent = ctx // an interruption does not cancel a running handler
		// After an interruption, admit returns the grant unused.
		if renewIfLate(waiting, g) || waiting.Err() != nil || interruptionOf(t.interrupts()) != nil {
			return g, nil, nil
		}
		if !g.terms.hidden || !g.hasEnded() { // A hidden grant ends only if it is lost.
			g.returnLate(waiting)
		}
	}
}

// renewIfLate renews a lease whose first renewal is already due. It reports false if the handler needs
// another grant.
func renewIfLate(ctx context.Context, g *Grant) bool {
	if !g.terms.renews || g.untilRenewal() > 0 {
		return true
	}
	if g.terms.hidden {
		return g.renewLateGrant(ctx)
	}
	nextIsLonger := g.worker.nextLease(g.terms) > g.leaseDuration()
	ctx, cancel := context.WithTimeout(ctx, g.remaining())
	defer cancel()
	_ = g.Extend(ctx)
	// Another grant of the same duration would end in the same way, so admit reports this one's end.
	return !g.hasEnded() || !nextIsLonger
}

func (t *task) terms() leaseTerms {
	terms := t.worker.mode.termsFor(t.worker.inRun)
	terms.sequenceUnset = t.mayLackSequence()
	return terms
}

// admit returns the reason why the handler must not start with the grant g, or nil.
func (t *task) admit(g *Grant) error {
	if err := t.interruption(g); err != nil || t.supervisor == nil {
		return err
	}
	err := t.supervisor.Admit(g.history)
	if errors.Is(err, ErrCrashesExhausted) {
		return GiveUp(err)
	}
	return err
}

// interrupts returns the contexts after which no handler may start.
func (t *task) interrupts() []context.Context {
	if t.supervisor == nil {
		return nil
	}
	return t.supervisor.Interrupts()
}

// beginContext returns a context that limits the wait for a grant. After an interruption, Run keeps
// waiting for the grace period, because a grant that is in flight must be released before the
// process exits. Otherwise its message may become uncertain.
func (t *task) beginContext(ctx context.Context) (context.Context, context.CancelFunc) {
	interrupts := t.interrupts()
	if len(interrupts) == 0 {
		return ctx, func() {}
	}
	ctx, interrupt := context.WithCancel(ctx)
	stops := make([]func() bool, len(interrupts))
	for i, c := range interrupts {
		stops[i] = context.AfterFunc(c, interrupt)
	}
	ctx, cancel := grace.Extend(ctx)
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
	ctx := g.parent
	if !g.terms.hidden {
		ctx = g.Context()
	}
	return interruptionOf(append(slices.Clip(t.interrupts()), ctx))
}

func interruptionOf(interrupts []context.Context) error {
	for _, ctx := range interrupts {
		if ctx.Err() != nil {
			return notSent(grace.ContextError(ctx))
		}
	}
	return nil
}

// returnUnused ends a grant whose handler never started, without counting a failure. It rejects
// the message if the reason is wrapped with GiveUp.
func (t *task) returnUnused(ctx context.Context, g *Grant, reason error) disposition {
	ctx, cancel := grace.Extend(ctx)
	defer cancel()
	d := t.fail(ctx, g, &attemptFailure{err: NotSent(reason), action: actionWait})
	if d.action == actionWait && !consume.HandlerGaveUp(reason) {
		d.err = reason // Report the original reason, because the handler itself did not fail.
	}
	return d
}
