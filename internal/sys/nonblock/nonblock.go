// Package nonblock keeps a node running while something outside its data directory hangs, such as a
// log pipe, a network mount or DNS. [AfterStall] detects a hang that a node cannot survive.
//
// A blocked system call cannot be cancelled. Each function therefore makes the call in a goroutine
// that nothing else depends on, and abandons that goroutine if necessary.
package nonblock

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// Grace is how long startup and shutdown wait for each thing outside the data directory.
	Grace = 2 * time.Second
	// Patience is how long a small operation may take before it is reported as stalled.
	Patience = 5 * time.Second
)

// Try calls f and waits up to Grace for its result. After that it returns a *StallError, and f
// continues in the background.
func Try(f func() error) error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		return err
	case <-time.After(Grace):
		return &StallError{Grace}
	}
}

// Run calls f, which is expected to return soon after ctx is cancelled. If f has not returned Grace
// after that, Run abandons it and returns a *StallError.
func Run(ctx context.Context, f func(context.Context)) error {
	done := make(chan struct{})
	go func() { defer close(done); f(ctx) }()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return Try(func() error { <-done; return nil })
	}
}

// StallError reports that an operation has been blocked for longer than Limit.
type StallError struct{ Limit time.Duration }

func (e *StallError) Error() string { return fmt.Sprintf("no response for more than %v", e.Limit) }

// Monitor lets other goroutines see that an operation is stalled. The zero value is ready for use.
type Monitor struct {
	mu    sync.Mutex
	began time.Time // zero between operations
	limit time.Duration
}

// Begin records that an operation has started or made progress, and how long its next step may
// take.
func (m *Monitor) Begin(limit time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.began, m.limit = time.Now(), limit
}

// End records that the operation has returned.
func (m *Monitor) End() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.began = time.Time{}
}

// Err returns a *StallError while the current operation is over its limit.
func (m *Monitor) Err() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.began.IsZero() || time.Since(m.began) <= m.limit {
		return nil
	}
	return &StallError{m.limit}
}
