package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The cluster clock is a lower bound on elapsed time, even if the process is suspended or the wall
// clock jumps.
func TestG9ClockNeverRunsAhead(t *testing.T) {
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	fresh := func() *clock {
		c := &clock{}
		c.reset(time.Minute, at)
		return c
	}
	const base = uint64(60_000)

	c := fresh()
	c.advance(at.Add(50*time.Millisecond), time.Time{})
	require.Equal(t, base+50, c.stamp(at), "real time passes")

	c = fresh()
	c.advance(at.Add(time.Hour), time.Time{})
	require.Equal(t, base+200, c.stamp(at), "a suspended process doesn't catch up")

	c = fresh()
	c.advance(at.Add(-time.Hour), time.Time{})
	require.Equal(t, base, c.stamp(at), "a backward jump of the wall clock is ignored")

	c = fresh()
	for i := range 100 {
		now := at.Add(time.Duration(i+1) * 100 * time.Millisecond)
		c.advance(now, at)
	}
	require.Equal(t, base+1000, c.stamp(at), "time pauses while a proposal waits for over a second")

	c = fresh()
	for i := range 1000 {
		c.advance(at.Add(time.Duration(i+1)*100*time.Millisecond), time.Time{})
	}
	require.Equal(t, base+2000, c.stamp(at), "idle time does not accumulate")
	c.advance(at.Add(100*time.Second+100*time.Millisecond), time.Time{})
	require.Equal(t, base+2100, c.stamp(at), "the clock resumes from the last timestamp")
}
