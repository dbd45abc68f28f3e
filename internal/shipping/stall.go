package shipping

import (
	"context"
	"fmt"
	"time"
)

// stallTimer cancels an operation on the store that makes no progress.
type stallTimer struct {
	timer  *time.Timer
	limit  time.Duration
	cancel context.CancelCauseFunc
}

// withStallTimer returns a context that is cancelled once the limit passes without a call to renew.
func withStallTimer(ctx context.Context, limit time.Duration) (context.Context, *stallTimer) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() { cancel(fmt.Errorf("the store made no progress for %v", limit)) })
	return ctx, &stallTimer{timer, limit, cancel}
}

func (s *stallTimer) renew() { s.timer.Reset(s.limit) }

// Write counts written data as progress.
func (s *stallTimer) Write(p []byte) (int, error) {
	s.renew()
	return len(p), nil
}

func (s *stallTimer) stop() {
	s.timer.Stop()
	s.cancel(nil)
}
