package replica

import (
	"slices"
	"sync"
	"time"
)

// Timing parameters of the leader's cluster clock.
const (
	// clockInterval is how often the clock advances between entries, and so how often the leader may
	// write a tick.
	clockInterval = 50 * time.Millisecond
	// clockMaxStep is the largest single step by which the clock advances. The limit keeps the
	// clock from counting time during which the process was suspended.
	clockMaxStep = 200 * time.Millisecond
	// clockStall is how long a proposal may be in flight before the clock pauses. Keepalives cannot
	// commit while the cluster is stalled, so cluster time must not advance either.
	clockStall = time.Second
	// clockAhead is how far the clock may run ahead of the applied time. Any further time is not
	// counted. It must not exceed the most that the state machine lets one entry advance time.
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
//
// A TTL starts at the time at which its entry is applied. If that time were behind the clock, later
// entries would make up the difference, and the TTL would end early. Two rules prevent that:
//   - The clock advances before it stamps an entry.
//   - The clock stays within clockAhead of the applied time, so that the state machine accepts each
//     timestamp in full. Timestamps are no measure of that, because Raft may reject their entries.
type clock struct {
	local   func() time.Time // this node's clock; read it only while holding mu
	applied func() uint64    // the cluster time of the applied state, in milliseconds

	mu          sync.Mutex
	now         time.Duration // cluster time
	lastStamp   time.Duration // cluster time of the last entry that was proposed
	lastAdvance time.Time
	stampedAt   time.Time
	since       time.Time   // when this node became the leader
	inFlight    []time.Time // when the entries in flight were stamped, oldest first
}

// reset starts the clock at the cluster time of the applied state. A new leader calls reset after
// its barrier entry is applied.
func (c *clock) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.appliedTime()
	c.lastStamp = c.now
	c.since = c.local()
	c.lastAdvance = c.since
	c.stampedAt = c.since
}

func (c *clock) appliedTime() time.Duration { return time.Duration(c.applied()) * time.Millisecond }

// advance moves the clock forward by the local time elapsed since it last advanced.
func (c *clock) advance() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advanceLocked()
}

func (c *clock) advanceLocked() {
	local := c.local()
	step := min(local.Sub(c.lastAdvance), clockMaxStep)
	c.lastAdvance = local
	stalled := len(c.inFlight) > 0 && local.Sub(c.inFlight[0]) > clockStall
	if step <= 0 || stalled {
		return
	}
	c.now = min(c.now+step, c.appliedTime()+clockAhead)
}

// stamp returns the cluster time for a new entry in milliseconds, and the local time. The entry is
// in flight until that local time is passed to finish.
func (c *clock) stamp() (timestamp uint64, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advanceLocked()
	c.lastStamp = c.now
	c.stampedAt = c.lastAdvance
	c.inFlight = append(c.inFlight, c.stampedAt)
	return uint64(c.now.Milliseconds()), c.stampedAt
}

// finish records that the entry that was stamped at the given local time is no longer in flight.
func (c *clock) finish(stampedAt time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.IndexFunc(c.inFlight, stampedAt.Equal); i >= 0 {
		c.inFlight = slices.Delete(c.inFlight, i, i+1)
	}
}

// tickDue reports whether an entry should be written to advance cluster time. The interval between
// ticks equals the time from the start of this node's leadership to the last timestamp, clamped to
// [firstTick, tickAfter]. As a result, roughly half or more of every term counts toward cluster
// time.
func (c *clock) tickDue() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	interval := min(max(c.stampedAt.Sub(c.since), firstTick), tickAfter)
	return c.local().Sub(c.stampedAt) > interval
}

// reachedSinceStamp reports whether the clock has reached a cluster time, in milliseconds, that no
// proposed entry has reached yet.
func (c *clock) reachedSinceStamp(deadline uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return uint64(c.lastStamp.Milliseconds()) < deadline && deadline <= uint64(c.now.Milliseconds())
}
