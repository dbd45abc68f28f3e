package nonblock

import (
	"context"
	"time"
)

// StallTimer cancels an operation that makes no progress.
type StallTimer struct {
	timer  *time.Timer
	limit  time.Duration
	cancel context.CancelCauseFunc
}

// WithStallTimer returns a context that is cancelled with the given cause once the limit passes
// without a call to Restart. The caller must close the timer.
func WithStallTimer(ctx context.Context, limit time.Duration, cause error) (context.Context, *StallTimer) {
	ctx, cancel := context.WithCancelCause(ctx)
	return ctx, &StallTimer{time.AfterFunc(limit, func() { cancel(cause) }), limit, cancel}
}

// Restart records progress, or ends a pause.
func (s *StallTimer) Restart() { s.timer.Reset(s.limit) }

// Allow is like Restart, with another limit for the next step.
func (s *StallTimer) Allow(limit time.Duration) { s.timer.Reset(limit) }

// Pause stops the timer while the operation waits for something else.
func (s *StallTimer) Pause() { s.timer.Stop() }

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
