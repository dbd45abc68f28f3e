package nonblock

import (
	"context"
	"sync"
	"time"
)

// StallTimer cancels an operation that makes no progress.
type StallTimer struct {
	timer  *time.Timer
	limit  time.Duration
	cancel context.CancelCauseFunc
	outer  *StallTimer // of the operation that this one is a part of, or nil

	mu      sync.Mutex
	allowed time.Duration // the limit of the current step, or 0 during a pause
}

type stallTimerKey struct{}

// WithStallTimer returns a context that is cancelled with the given cause once the limit passes
// without a call to Restart. The caller must close the timer.
func WithStallTimer(ctx context.Context, limit time.Duration, cause error) (context.Context, *StallTimer) {
	ctx, cancel := context.WithCancelCause(ctx)
	s := &StallTimer{timer: time.AfterFunc(limit, func() { cancel(cause) }), limit: limit, allowed: limit, cancel: cancel}
	s.outer, _ = ctx.Value(stallTimerKey{}).(*StallTimer)
	return context.WithValue(ctx, stallTimerKey{}, s), s
}

// Restart records progress, or ends a pause. The progress also counts for the timers of enclosing
// contexts, whose owners cannot see a buffer being sent.
func (s *StallTimer) Restart() {
	s.Allow(s.limit)
	for outer := s.outer; outer != nil; outer = outer.outer {
		outer.mu.Lock()
		if outer.allowed > 0 {
			outer.timer.Reset(outer.allowed)
		}
		outer.mu.Unlock()
	}
}

// Allow restarts this timer with another limit for the next step.
func (s *StallTimer) Allow(limit time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.allowed = limit
	s.timer.Reset(limit)
}

// Pause stops the timer while the operation waits for something else.
func (s *StallTimer) Pause() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.allowed = 0
	s.timer.Stop()
}

// Write counts written data as progress.
func (s *StallTimer) Write(p []byte) (int, error) {
	s.Restart()
	return len(p), nil
}

// Close stops the timer and cancels its context.
func (s *StallTimer) Close() {
	s.Pause()
	s.cancel(nil)
}
