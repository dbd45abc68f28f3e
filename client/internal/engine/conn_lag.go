package engine

import (
	"context"
	"time"
)

// In a process that is short of CPU time, a response can wait for seconds before the client reads
// it. If the client blamed the node and dialed again, it would make the shortage worse. So when a
// timeout expires, the client measures its process's lag, and allows for it. A process that keeps
// up has no lag, and leaves a dead node on time.

// Each of these is about how often a goroutine must be scheduled to complete the exchange.
const (
	turnsPerRequest   = 2
	turnsPerHandshake = 8
)

// lagSince returns how long work that was due at the given time has to wait for a CPU. It yields
// first, because the scheduler runs the goroutine of a timer ahead of those that wait for the
// network.
func (t *timing) lagSince(due time.Time) time.Duration {
	t.yield()
	return time.Since(due)
}

// withHandshakeTimeout is like [context.WithTimeout], but allows for the process's lag. Only
// [context.Cause] tells the timeout from a cancellation.
func (t *timing) withHandshakeTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	deadline := time.Now().Add(timeout)
	timer := time.AfterFunc(timeout, func() {
		t.waitOutLag(ctx, deadline)
		cancel(context.DeadlineExceeded)
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// waitOutLag extends a deadline that has just passed, until the process's latest lag no longer
// explains the delay. The extension is at most connectTimeout.
func (t *timing) waitOutLag(ctx context.Context, deadline time.Time) {
	due := deadline
	for {
		allowance := min(turnsPerHandshake*t.lagSince(due), connectTimeout)
		remaining := time.Until(deadline.Add(allowance))
		if remaining <= 0 {
			return
		}
		pause := min(remaining, lagCheckInterval)
		due = time.Now().Add(pause)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}
