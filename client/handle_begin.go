package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
)

// defaultLease is short, so that a worker's crash does not block a message for long.
const defaultLease = 5 * time.Second

func (c *Consumer) hasDefaultLease() bool { return !c.explicitLease && !c.leaseless }

// begin acquires a grant for the handler. If the grant arrives late, begin renews its lease.
func (t *task) begin(ctx context.Context) (*Grant, *Receipt, error) {
	waiting, cancel := t.beginContext(ctx)
	defer cancel()
	g, done, err := t.requestGrant(waiting)
	if g == nil {
		return nil, done, err
	}
	g.parent = ctx // an interruption does not cancel a running handler
	if g.consumer.renews && g.untilRenewal() <= 0 {
		renewing, cancel := context.WithTimeout(waiting, g.remaining())
		defer cancel()
		_ = g.Extend(renewing) // Ignore the error, because the grant's context shows whether the grant is still usable.
	}
	return g, nil, nil
}

func (t *task) requestGrant(ctx context.Context) (*Grant, *Receipt, error) {
	alone := t.supervisor != nil && t.supervisor.Alone()
	if t.consumer.explicitLease {
		return t.consumer.acquire(ctx, t.message, alone)
	}
	return t.beginWithDefaultLease(ctx, alone)
}

// beginWithDefaultLease requests a grant with the default lease.
func (t *task) beginWithDefaultLease(ctx context.Context, alone bool) (*Grant, *Receipt, error) {
	brief := *t.consumer
	brief.lease, brief.renews = uint64(defaultLease.Milliseconds()), true
	brief.entitiesTakeTurns = brief.hasDefaultLease()
	g, done, err := brief.acquire(ctx, t.message, alone)
	if hasCodeOf(err, ErrInvalid) { // Even the short lease exceeds the cluster's maximum.
		brief.lease = 0
		return brief.acquire(ctx, t.message, alone)
	}
	return g, done, err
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
	if t.consumer.explicitLease || g.remaining() <= 0 { // Otherwise the grant needs no context of its own.
		ctx = g.Context()
	}
	return interruptionOf(append(slices.Clip(t.interrupts()), ctx))
}

func interruptionOf(interrupts []context.Context) error {
	for _, ctx := range interrupts {
		if ctx.Err() != nil {
			return &Error{Op: "handle", Code: CodeNotSent, Outcome: NotApplied, Cause: grace.ContextError(ctx)}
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
