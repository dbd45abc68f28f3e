package client

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

// DefaultMaxAttempts is the attempt limit of [Consumer.Run]. With the default backoff, a message
// that always fails is dead-lettered after 7 to 14 minutes.
const DefaultMaxAttempts = consume.DefaultMaxAttempts

var defaultBackoff = backoff.New(time.Second, time.Minute)

// ConsumerOption configures a [Consumer].
type ConsumerOption func(*Consumer)

// WithLease replaces the default lease of [Consumer.Handle] and [Consumer.Run] with one that lasts d,
// rounded up to a millisecond; 0 uses the cluster's setting (1 minute by default). The handler gets
// the [Grant] and its context, which ends with the lease. Handle renews this lease only with
// [WithExtension], and does not wait for another worker that holds it. The handler can run again after
// a lease expires; for side effects, use [WithExternal].
//
// While the cluster responds slowly, a renewed lease with d > 0 grows to four times the delay, up to
// 45 seconds.
func WithLease(d time.Duration) ConsumerOption {
	return func(c *Consumer) {
		c.mode.choose(visibleLease)
		c.mode.leaseMs, c.invalid = c.milliseconds("lease", d)
	}
}

// WithoutLease makes [Consumer.Handle] and [Consumer.Run] run the handler before they contact the
// cluster, which saves a write. Use it only for a handler without side effects: the handler then also
// runs for duplicates, and only its transaction is deduplicated. [WithLease] and [WithExternal] take
// precedence.
//
// Such a worker learns of an operator's pause or stop only when the cluster rejects a result. It
// discards that result, and the handler runs again once the message may proceed.
func WithoutLease() ConsumerOption { return func(c *Consumer) { c.mode.choose(noLease) } }

// WithExtension makes [Consumer.Handle] renew the lease of [WithLease] or [WithExternal] until the
// handler returns or its context is done. The default lease, and every lease of [Consumer.Run], is
// always renewed.
func WithExtension() ConsumerOption { return func(c *Consumer) { c.mode.extends = true } }

// WithExternal declares that the work has external side effects, and implies a lease. window is the
// idempotency window: how long the downstream system retains idempotency keys. Send
// [Grant.IdempotencyKey] with every downstream request.
//
// While the window lasts, a message is retried with the same key after a crash, a cancellation or a
// timeout. [Consumer.Run] also retries after any other error. With [Consumer.Handle], any other
// error makes the message uncertain, unless the error is wrapped with [NotSent]. The message also
// becomes uncertain if the window may have elapsed.
//
// An uncertain message does not run again until an operator resolves it. Use a window of 0 if the
// downstream system does not deduplicate: a message is then uncertain as soon as its first worker
// fails.
func WithExternal(window time.Duration) ConsumerOption {
	return func(c *Consumer) {
		c.mode.choose(externalLease)
		c.mode.windowMs, c.invalid = c.milliseconds("idempotency window (WithExternal)", window)
	}
}

// WithMaxAttempts dead-letters a message, as [GiveUp] does, once its handler or transaction has
// failed n times. 0 means no limit. The default is no limit for [Consumer.Handle] and
// [DefaultMaxAttempts] for [Consumer.Run].
//
// Crashes, shutdowns, cluster outages and reruns caused by a [Work.Get] conflict do not count as
// failures. If a message may have had an external side effect, the limit does not apply until its
// idempotency window closes.
func WithMaxAttempts(n int) ConsumerOption {
	return func(c *Consumer) {
		if n < 0 {
			c.invalid = fmt.Errorf("invalid WithMaxAttempts(%d): must not be negative", n)
			return
		}
		c.maxAttempts, c.maxAttemptsSet = uint64(n), true
	}
}

// WithBackoff sets the delay before a failed message is retried. It starts at initial and doubles
// with each failure, up to limit. Jitter shortens each delay by up to half. The defaults are
// 1 second and 1 minute.
func WithBackoff(initial, limit time.Duration) ConsumerOption {
	return func(c *Consumer) {
		if initial <= 0 || limit < initial {
			c.invalid = fmt.Errorf("invalid WithBackoff(%v, %v): need 0 < initial <= limit", initial, limit)
			return
		}
		c.backoff = backoff.New(initial, limit)
	}
}

// milliseconds converts an option's duration to milliseconds. If an earlier option was invalid,
// that error takes precedence.
func (c *Consumer) milliseconds(what string, d time.Duration) (uint64, error) {
	ms, err := milliseconds(what, d)
	return ms, cmp.Or(c.invalid, err)
}

// WithObserver calls f after each inbox call, for example to record metrics. f runs on the calling
// goroutine and must not block.
func WithObserver(f func(Decision)) ConsumerOption { return func(c *Consumer) { c.observe = f } }

// WithPrivateKeys makes the client's log show each message key as "***". It does not affect the
// observer, or the log messages that only [Consumer.Run] and [Consumer.Replay] write.
func WithPrivateKeys() ConsumerOption { return func(c *Consumer) { c.privateKeys = true } }
