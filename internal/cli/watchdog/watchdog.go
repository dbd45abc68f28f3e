// Package watchdog implements the --timeout flag of kvclient.
package watchdog

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Watchdog is a context with a timeout that can be paused and renewed. It does not report a
// deadline. If it did, a child context with a later deadline would not start its own timer.
type Watchdog struct {
	context.Context
	cancel context.CancelCauseFunc
	limit  time.Duration
	timer  *time.Timer

	mu       sync.Mutex
	deadline time.Time
}

// timeoutError is the cancellation cause of a watchdog that expired.
type timeoutError time.Duration

func (t timeoutError) Error() string {
	return fmt.Sprintf("timed out (--timeout %v)", time.Duration(t))
}

func (t timeoutError) Is(target error) bool {
	return target == context.Canceled || target == context.DeadlineExceeded
}

// New starts a watchdog that cancels its context once the given time limit has elapsed.
func New(ctx context.Context, limit time.Duration) *Watchdog {
	w := &Watchdog{limit: limit, deadline: time.Now().Add(limit)}
	w.Context, w.cancel = context.WithCancelCause(ctx)
	w.timer = time.AfterFunc(limit, func() {
		w.mu.Lock()
		cause := timeoutError(w.limit)
		w.mu.Unlock()
		w.cancel(cause)
	})
	return w
}

// Pause stops the timer until the returned resume function is called. It does nothing on a nil
// watchdog.
func (w *Watchdog) Pause() (resume func()) {
	if w == nil || !w.timer.Stop() {
		return func() {}
	}
	w.mu.Lock()
	left := time.Until(w.deadline)
	w.mu.Unlock()
	return func() { w.reset(left) }
}

// Renew restarts the timeout.
func (w *Watchdog) Renew() { w.reset(w.limit) }

// RenewFor restarts the timeout with another limit. It must not be called concurrently with Renew.
func (w *Watchdog) RenewFor(limit time.Duration) {
	w.mu.Lock()
	w.limit = limit
	w.mu.Unlock()
	w.reset(limit)
}

func (w *Watchdog) reset(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deadline = time.Now().Add(d)
	w.timer.Reset(d)
}

// Expired reports whether the timeout cancelled the context.
func (w *Watchdog) Expired() bool {
	_, over := errors.AsType[timeoutError](context.Cause(w))
	return over
}

// End cancels the context and releases the timer.
func (w *Watchdog) End() {
	w.timer.Stop()
	w.cancel(nil)
}
