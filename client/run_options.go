package client

import (
	"fmt"
	"time"
)

// RunOption configures [Consumer.Run].
type RunOption func(*runConfig)

type runConfig struct {
	concurrency     int
	maxPending      int
	maxPendingBytes int
	drainTimeout    time.Duration
}

// WithConcurrency limits the number of handlers that run at once. The default is 64. Retries use at
// most half of that limit, rounded up, so that failing messages cannot starve new ones.
func WithConcurrency(n int) RunOption { return func(c *runConfig) { c.concurrency = n } }

// WithMaxPending limits the number of messages that have been received but not yet settled,
// including those that are waiting for a retry or for an earlier message. At the limit,
// [Consumer.Run] stops receiving. The default is 10,000.
func WithMaxPending(n int) RunOption { return func(c *runConfig) { c.maxPending = n } }

// WithMaxPendingBytes is like [WithMaxPending] for the total size of the messages. The default is
// 64 MiB. Sizes are unknown until messages arrive, so the total can exceed the limit by one batch
// of at most [WithConcurrency] messages. The broker adapters keep a second copy of each body for
// the dead-letter target, so the messages use about twice this much memory.
func WithMaxPendingBytes(n int) RunOption { return func(c *runConfig) { c.maxPendingBytes = n } }

// WithDrainTimeout sets how long running handlers may continue after [Consumer.Run] is cancelled,
// before their contexts are cancelled too. The default is 20 seconds; 0 cancels them immediately.
func WithDrainTimeout(d time.Duration) RunOption { return func(c *runConfig) { c.drainTimeout = d } }

func newRunConfig(options []RunOption) (runConfig, error) {
	c := runConfig{concurrency: 64, maxPending: 10_000, maxPendingBytes: 64 << 20, drainTimeout: 20 * time.Second}
	for _, option := range options {
		option(&c)
	}
	switch {
	case c.concurrency < 1:
		return c, invalidOption("run", fmt.Sprintf("WithConcurrency(%d) must be at least 1", c.concurrency))
	case c.maxPending < 1:
		return c, invalidOption("run", fmt.Sprintf("WithMaxPending(%d) must be at least 1", c.maxPending))
	case c.maxPendingBytes < 1:
		return c, invalidOption("run", fmt.Sprintf("WithMaxPendingBytes(%d) must be at least 1", c.maxPendingBytes))
	case c.drainTimeout < 0:
		return c, invalidOption("run", fmt.Sprintf("WithDrainTimeout(%v) must not be negative", c.drainTimeout))
	}
	c.concurrency = min(c.concurrency, c.maxPending, MaxWaiting)
	return c, nil
}
