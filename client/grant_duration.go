package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A lease counts from when its request was sent, so the wait in a busy cluster's queue uses it up. If
// a late grant were requested again, no handler would start, and each retry would lengthen the queue.
// The duration of a renewed lease therefore follows the delay that the client has last seen.

const (
	// defaultLease is short, so that a worker's crash does not block a message for long.
	defaultLease = 5 * time.Second
	// maxGrownLease lets a duplicate outwait a crashed worker within maxWaitForHolder.
	maxGrownLease = 45 * time.Second
	// delaysPerLease lets a grant arrive before its first renewal is due, at a third of its lease.
	delaysPerLease = 4
	// leasesPerWindow leaves most of an idempotency window for renewals and retries.
	leasesPerWindow = 4
	// leaseMemory is how long a delay or a limit that the client has seen affects its leases.
	leaseMemory = time.Minute
)

// durationMs returns the lease to request while calls take the given delay, and the cluster grants at
// most limit. It is never shorter than a lease that the user has chosen.
func (t leaseTerms) durationMs(delay, limit time.Duration) uint64 {
	needed := min(delaysPerLease*delay, maxGrownLease)
	if t.hidden {
		needed = max(needed, defaultLease)
	} else if !t.renews || t.leaseMs == 0 {
		return t.leaseMs
	}
	neededMs := uint64(min(needed, limit).Milliseconds())
	if t.windowMs > 0 {
		neededMs = min(neededMs, t.windowMs/leasesPerWindow)
	}
	return max(t.leaseMs, neededMs)
}

// leaseEstimate is what a client knows for choosing the duration of its leases.
type leaseEstimate struct {
	mu           sync.Mutex
	delay, limit recentDuration
}

// recentDuration is a value that applies for leaseMemory.
type recentDuration struct {
	value   time.Duration
	expires time.Time
}

func recently(value time.Duration) recentDuration {
	return recentDuration{value: value, expires: time.Now().Add(leaseMemory)}
}

func (r recentDuration) or(fallback time.Duration) time.Duration {
	if time.Now().Before(r.expires) {
		return r.value
	}
	return fallback
}

func (e *leaseEstimate) leaseMs(terms leaseTerms) uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return terms.durationMs(e.delay.or(0), e.limit.or(maxGrownLease))
}

func (e *leaseEstimate) noteDelay(delay time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.delay = recently(delay)
}

func (e *leaseEstimate) noteLimit(limit time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.limit = recently(limit)
}

// requestLease calls send, which is a Begin or Extend call, with the duration that the terms ask for.
func (w *worker) requestLease(terms leaseTerms, send func(leaseMs uint64) (inboxResponse, error)) (inboxResponse, error) {
	estimate := &w.client.leaseEstimate
	askedMs := estimate.leaseMs(terms)
	resp, err := send(askedMs)
	if limitMs := exceededLeaseLimit(err); terms.leaseMs <= limitMs && limitMs < askedMs && limitMs > 0 {
		estimate.noteLimit(between(0, limitMs)) // It is inbox_lease_max_ms.
		resp, err = send(limitMs)
	}
	// A duplicate learns the delay too, so that it can keep a message that it takes over.
	if resp.result() != nil {
		estimate.noteDelay(time.Since(resp.Sent))
	}
	return resp, err
}

// exceededLeaseLimit returns the limit that a Begin or Extend call has exceeded, or 0.
func exceededLeaseLimit(err error) uint64 {
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Code != convert.Code(kvoncev1.Code_INVALID_COMMAND) {
		return 0
	}
	return e.Limit
}

// nextLease returns the duration that requestLease would ask for now.
func (w *worker) nextLease(terms leaseTerms) time.Duration {
	return between(0, w.client.leaseEstimate.leaseMs(terms))
}

// renewLateGrant renews a hidden lease before its handler starts, until a renewal arrives in time. The
// cluster accepts the renewal of an expired lease unless another worker has taken over. It reports
// whether the grant is usable.
func (g *Grant) renewLateGrant(ctx context.Context) bool {
	firstExpiry := time.Now().Add(g.remaining())
	for {
		err := g.Extend(ctx)
		if g.hasEnded() {
			return false
		}
		if g.remaining() > 0 {
			return time.Now().Before(firstExpiry) || !g.worker.mayBePaused(ctx)
		}
		if err != nil {
			return false
		}
		g.worker.warnOfLateGrant(&g.message, g.leaseDuration())
	}
}

// mayBePaused is for a lease that may have lapsed. A pause does not prevent its renewal, although the
// operator may have seen it expire, and started a repair.
func (w *worker) mayBePaused(ctx context.Context) bool {
	consumer, err := w.client.Inbox().Consumer(ctx, w.name)
	return err != nil || consumer.Paused
}
