package replica

import (
	"sync"
	"time"
)

// Timing parameters of the leader's cluster clock.
const (
	// clockInterval is how often the clock advances.
	clockInterval = 50 * time.Millisecond
	// clockMaxStep is the largest single step by which the clock advances. The limit keeps the
	// clock from counting time during which the process was suspended.
	clockMaxStep = 200 * time.Millisecond
	// clockStall is how long a proposal may be in flight before the clock pauses. Keepalives cannot
	// commit while the cluster is stalled, so cluster time must not advance either.
	clockStall = time.Second
	// clockAhead is how far the clock may run ahead of the last entry's timestamp. Any further time
	// is not counted.
	clockAhead = 2 * time.Second
	// tickAfter is how old the last entry's timestamp may get before the leader writes a tick. It
	// applies only while the state contains data that can expire. In that case an entry must be
	// written at least every 2 s.
	tickAfter = time.Second
	// firstTick is used instead of tickAfter at the start of a term; the interval then grows with
	// each tick. When a leader steps down, any elapsed time that it has not recorded in the log is
	// lost. If the first interval were long, frequent leader changes would therefore stop cluster
	// time.
	firstTick = 50 * time.Millisecond
)

// clock advances cluster time on the leader. Cluster time is a lower bound on elapsed real time:
// the clock resumes from the last applied time, never runs faster than real time, and pauses when
// in doubt.
type clock struct {
	mu          sync.Mutex
	now         time.Duration // cluster time
	lastAdvance time.Time
	lastStamp   time.Duration
	stampedAt   time.Time
	since       time.Time // when this node became the leader
}

// reset starts the clock at the cluster time of the applied state. A new leader calls reset after
// its barrier entry is applied.
func (c *clock) reset(applied time.Duration, wall time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now, c.lastStamp, c.lastAdvance, c.stampedAt, c.since = applied, applied, wall, wall, wall
}

// advance moves the clock forward by the local time elapsed since the last call. The oldest
// argument is the start time of the oldest in-flight proposal, or zero if no proposal is in flight.
func (c *clock) advance(now, oldest time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	step := min(now.Sub(c.lastAdvance), clockMaxStep)
	c.lastAdvance = now
	if step <= 0 || !oldest.IsZero() && now.Sub(oldest) > clockStall {
		return
	}
	c.now = min(c.now+step, c.lastStamp+clockAhead)
}

// stamp returns the cluster time for a new entry, in milliseconds.
func (c *clock) stamp(now time.Time) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastStamp, c.stampedAt = c.now, now
	return uint64(c.now / time.Millisecond)
}

// tickDue reports whether an entry should be written to advance cluster time. The interval between
// ticks equals the time from the start of this node's leadership to the last timestamp, clamped to
// [firstTick, tickAfter]. As a result, roughly half or more of every term counts toward cluster
// time.
func (c *clock) tickDue(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return now.Sub(c.stampedAt) > min(max(c.stampedAt.Sub(c.since), firstTick), tickAfter)
}
