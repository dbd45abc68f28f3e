package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

// testClock is a clock whose local and applied times the test controls.
type testClock struct {
	clock
	localTime time.Time
	appliedMs uint64
}

const clockStartMs = uint64(60_000)

func newTestClock() *testClock {
	c := &testClock{localTime: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC), appliedMs: clockStartMs}
	c.local = func() time.Time { return c.localTime }
	c.applied = func() uint64 { return c.appliedMs }
	c.reset()
	return c
}

// jump moves local time while the clock's loop does not run.
func (c *testClock) jump(d time.Duration) { c.localTime = c.localTime.Add(d) }

// run lets time pass while the clock's loop runs.
func (c *testClock) run(d time.Duration) {
	for range d / clockInterval {
		c.jump(clockInterval)
		c.advance()
	}
}

// rejectEntry stamps an entry that is never applied, and returns its time since the clock's start.
func (c *testClock) rejectEntry() uint64 {
	timestamp, at := c.stamp()
	c.finish(at)
	return timestamp - clockStartMs
}

// applyEntry is like rejectEntry, for an entry that is applied at once.
func (c *testClock) applyEntry() uint64 {
	elapsed := c.rejectEntry()
	c.appliedMs = clockStartMs + elapsed
	return elapsed
}

// The cluster clock is a lower bound on elapsed time, even if the process is suspended or the wall
// clock jumps.
func TestG9ClockNeverRunsAhead(t *testing.T) {
	c := newTestClock()
	c.run(50 * time.Millisecond)
	require.EqualValues(t, 50, c.applyEntry(), "real time passes")

	c = newTestClock()
	c.jump(time.Hour)
	require.EqualValues(t, 200, c.applyEntry(), "a suspended process doesn't catch up")

	c = newTestClock()
	c.jump(-time.Hour)
	require.Zero(t, c.applyEntry(), "a backward jump of the wall clock is ignored")

	c = newTestClock()
	_, stampedAt := c.stamp()
	c.run(10 * time.Second)
	require.EqualValues(t, 1000, c.applyEntry(), "time pauses while a proposal waits for over a second")
	c.finish(stampedAt)
	c.run(100 * time.Millisecond)
	require.EqualValues(t, 1100, c.applyEntry(), "time resumes when that proposal ends")

	c = newTestClock()
	c.run(100 * time.Second)
	require.EqualValues(t, 2000, c.applyEntry(), "idle time does not accumulate")
	c.run(100 * time.Millisecond)
	require.EqualValues(t, 2100, c.applyEntry(), "the clock resumes from the applied time")
}

func TestG9TimestampIncludesTheTimeSinceTheLastStep(t *testing.T) {
	c := newTestClock()
	c.run(50 * time.Millisecond)
	c.jump(49 * time.Millisecond)
	require.EqualValues(t, 99, c.applyEntry())
}

// The test uses the real state machine, which limits how far one entry advances time.
func TestG9StateAcceptsTheTimestampInFullAfterRejectedEntries(t *testing.T) {
	c, state := newTestClock(), fsm.New()
	c.applied = state.Time
	c.reset()
	for range 10 {
		c.run(time.Second)
		c.rejectEntry()
	}
	timestamp, _ := c.stamp()
	_, err := state.Apply(1, 1, (&fsm.Entry{Time: timestamp}).Encode(nil))
	require.NoError(t, err)
	require.Equal(t, timestamp, state.Time())
}
