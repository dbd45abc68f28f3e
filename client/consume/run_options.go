package consume

import (
	"fmt"
	"time"
)

// DefaultMaxAttempts is how often a message may fail before it is dead-lettered, unless its store is
// given another limit.
const DefaultMaxAttempts = 20

// maxConcurrency is the number of calls that a cluster client can queue.
const maxConcurrency = 1 << 16

// RunOption configures [Run] or [Replay].
type RunOption func(*runConfig)

type runConfig struct {
	concurrency     int
	maxPending      int
	maxPendingBytes int
	drainTimeout    time.Duration
	maxCrashes      int
	breaker         *time.Duration // nil unless WithBreaker is given
	unlabeled       bool
	monitor         *Monitor
}

// WithConcurrency limits the number of handlers that run at once. The default is 64. Retries use at
// most half of that limit, rounded up, so that failing messages cannot starve new ones.
func WithConcurrency(n int) RunOption { return func(c *runConfig) { c.concurrency = n } }

// WithMaxPending limits the number of messages that have been received but not yet settled,
// including those that are waiting for a retry or for an earlier message. At the limit,
// [Run] stops receiving. The default is 10,000.
func WithMaxPending(n int) RunOption { return func(c *runConfig) { c.maxPending = n } }

// WithMaxPendingBytes is like [WithMaxPending] for the total size of the messages. The default is
// 64 MiB. Sizes are unknown until messages arrive, so the total can exceed the limit by one batch
// of at most [WithConcurrency] messages. The broker adapters keep a second copy of each body for
// the dead-letter target, so the messages use about twice this much memory.
func WithMaxPendingBytes(n int) RunOption { return func(c *runConfig) { c.maxPendingBytes = n } }

// WithDrainTimeout sets how long running handlers may continue after [Run] is cancelled,
// before their contexts are cancelled too. The default is 20 seconds; 0 cancels them immediately.
func WithDrainTimeout(d time.Duration) RunOption { return func(c *runConfig) { c.drainTimeout = d } }

// WithMaxCrashes sets how often a message may crash its worker, for example by exhausting its
// memory. The default is 3; 0 turns crash isolation off.
//
// A message that was in flight during two crashes runs with no other handler active, and only
// crashes during such attempts count. The other handlers resume if it takes over 5 minutes. At the
// limit, the message is dead-lettered, or becomes uncertain if it may have had an external side
// effect.
func WithMaxCrashes(n int) RunOption { return func(c *runConfig) { c.maxCrashes = n } }

// WithBreaker keeps an outage of the handler's dependency from dead-lettering healthy messages.
// When 5 different messages fail and no later attempt succeeds, the breaker opens: failures stop
// counting towards the attempt limit, and [Run] tries one new message and one retry at a time. The
// breaker closes when one of those is applied.
//
// A message that has failed among successes is no sign of an outage. If more than 5 of those are
// pending, as many other messages must fail before the breaker opens.
//
// A run of bad messages looks like an outage, so failures count again after maxOpen. The default is
// 1 hour, unless the consumer sets its own attempt limit; then it is 0, which turns the breaker
// off.
func WithBreaker(maxOpen time.Duration) RunOption { return func(c *runConfig) { c.breaker = &maxOpen } }

// WithMonitor makes the loop report its state to m.
func WithMonitor(m *Monitor) RunOption { return func(c *runConfig) { c.monitor = m } }

// WithUnlabeled makes [Replay] also handle dead letters that name no consumer, such as
// those that the broker moved. Use it only if no other consumer shares the dead-letter target.
func WithUnlabeled() RunOption { return func(c *runConfig) { c.unlabeled = true } }

// maxOpen returns how long the breaker may stay open.
func (c *runConfig) maxOpen(explicitAttemptLimit bool) time.Duration {
	switch {
	case c.breaker != nil:
		return *c.breaker
	case explicitAttemptLimit:
		return 0
	}
	return time.Hour
}

func newRunConfig(options []RunOption) (runConfig, error) {
	c := runConfig{concurrency: 64, maxPending: 10_000, maxPendingBytes: 64 << 20,
		drainTimeout: 20 * time.Second, maxCrashes: 3}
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
	case c.maxCrashes < 0:
		return c, invalidOption("run", fmt.Sprintf("WithMaxCrashes(%d) must not be negative", c.maxCrashes))
	case c.breaker != nil && *c.breaker < 0:
		return c, invalidOption("run", fmt.Sprintf("WithBreaker(%v) must not be negative", *c.breaker))
	}
	c.concurrency = min(c.concurrency, c.maxPending, maxConcurrency)
	return c, nil
}
