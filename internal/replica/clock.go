package replica

import (
	"sync"
	"time"
)

// Timing parameters of the leader's cluster clock.
const (
	// clockInterval is how often the clock advances.
	clockInterval = 50 * time.Millisecond
	// clockMaxStep is the most that the clock advances at once, so that time during which the
	// process was suspended is not counted.
	clockMaxStep = 200 * time.Millisecond
	// clockStall is the age of the oldest in-flight proposal at which the clock pauses. Keepalives
	// cannot commit while the cluster is stalled, so cluster time must not advance either.
	clockStall = time.Second
	// clockAhead is how far the clock may run ahead of the last entry's timestamp. Any further time
	// is not counted.
	clockAhead = 2 * time.Second
	// tickAfter is the maximum age of the last timestamp while the state has anything that can
	// expire. An entry must be written at least every 2 s.
	tickAfter = time.Second
	// firstTick replaces tickAfter at the start of a term; the interval then grows with each tick.
	// Time that a leader has not written to the log is lost when it steps down, so with a long
	// first interval, frequent leader changes would stop cluster time.
	firstTick = 50 * time.Millisecond
)

// clock advances cluster time on the leader. It is a lower bound on elapsed real time: it resumes
// from the last applied time, never runs faster than real time, and pauses when in doubt.
type clock struct {
	mu          sync.Mutex
	now         time.Duration // cluster time
	lastAdvance time.Time
	lastStamp   time.Duration
	stampedAt   time.Time
	since       time.Time // when this node became the leader
}

// reset starts the clock at the applied cluster time. A new leader calls it after its barrier.
func (c *clock) reset(applied time.Duration, wall time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now, c.lastStamp, c.lastAdvance, c.stampedAt, c.since = applied, applied, wall, wall, wall
}

// advance moves the clock forward by the local time elapsed since the last call. oldest is when the
// oldest in-flight proposal was made, or zero if there is none.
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

// tickDue reports whether an entry should be written to advance cluster time. The interval equals
// how long this node had been the leader at the last timestamp, clamped to [firstTick, tickAfter].
// At least about half of every term is therefore counted.
func (c *clock) tickDue(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return now.Sub(c.stampedAt) > min(max(c.stampedAt.Sub(c.since), firstTick), tickAfter)
}
