package adapter

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/internal/sys/backoff"
)

const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 5 * time.Second
)

// Backoff spaces out the retries of a failed broker request. The zero value is ready for use.
type Backoff struct {
	failures int
}

// Wait sleeps for an exponentially growing delay with jitter, or returns ctx's error.
func (b *Backoff) Wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-time.After(backoff.New(minBackoff, maxBackoff).Delay(b.failures)):
	}
	b.failures++
	return ctx.Err()
}

// Reset restores the initial delay after a success.
func (b *Backoff) Reset() { b.failures = 0 }
