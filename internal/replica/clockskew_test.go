package replica_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func awaitClockAlarm(t *testing.T, want bool, nodes ...*Node) {
	t.Helper()
	for _, m := range nodes {
		require.Eventually(t, func() bool { return m.Stats().ClockAlarm == want }, time.Minute, 10*time.Millisecond, "%s", m.ID)
	}
}

func TestClockSkewAlarmIsRaisedAndCleared(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		skewed := c.Others(c.Leader())[0]
		for _, ahead := range []time.Duration{11 * time.Minute, -11 * time.Minute} {
			skewed.Ahead.Store(int64(ahead))
			awaitClockAlarm(t, true, skewed)
			require.Equal(t, ahead, skewed.Stats().ClockAhead)
			skewed.Ahead.Store(int64(9 * time.Minute)) // within max_clock_skew_ms
			awaitClockAlarm(t, false, c.Nodes...)
		}
	})
}

// Without the clock skew check, the skewed node would always win the election. It has the longest
// heartbeat timeout, and denies all votes until that timeout fires.
func TestSkewedNodeIsElectedOnlyAsLastResort(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		skewed, other := c.Others(l)[0], c.Others(l)[1]
		c.Crash(skewed)
		skewed.Tuning.HeartbeatTimeout, skewed.Tuning.ElectionTimeout = time.Second, time.Second
		skewed.Ahead.Store(int64(time.Hour))
		c.Start(skewed)
		awaitClockAlarm(t, true, skewed)
		c.Applied(skewed, l)
		c.Crash(l)
		require.Equal(t, other.ID, c.Leader().ID)

		// Make the only other running node miss an entry, so that only the skewed node can be
		// elected.
		c.Start(l)
		c.Applied(l, other)
		c.Isolate(l)
		Register(t, other, "a", 0)
		c.Applied(skewed, other)
		awaitClockAlarm(t, true, skewed)
		c.Crash(other)
		c.Heal(l)
		require.Equal(t, skewed.ID, c.Leader().ID)
	})
}

// No two clocks agree, so the correct time is unknown. The cluster must stay available anyway.
func TestLeaderIsElectedWhenAllClocksDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ahead := []time.Duration{0, time.Hour, -time.Hour}
		c := New(t, 3, func(m *Node) { m.Ahead.Store(int64(ahead[0])); ahead = ahead[1:] })
		defer c.Close()
		l := c.Leader()
		awaitClockAlarm(t, true, c.Others(l)...)
		awaitClockAlarm(t, false, l)
		c.Crash(l)
		c.Leader()
	})
}

func TestLeaderWithSkewedClockTransfersLeadership(t *testing.T) {
	t.Parallel()
	Run(t, 5, nil, func(t *testing.T, c *Cluster) {
		wrong := c.Leader()
		alsoWrong := c.Others(wrong)[0]
		wrong.Ahead.Store(int64(time.Hour))
		alsoWrong.Ahead.Store(int64(time.Hour))
		require.Eventually(t, func() bool { return wrong.Role() != "leader" }, time.Minute, 10*time.Millisecond)
		awaitClockAlarm(t, true, wrong, alsoWrong)
		right := c.Leader()
		require.NotEqual(t, alsoWrong.ID, right.ID)
		for range 20 { // repeat, because the voter that responded last varies between calls
			best, ok := right.BestVoter(t.Context())
			require.True(t, ok)
			require.NotContains(t, []string{wrong.ID, alsoWrong.ID}, best)
			<-time.After(time.Second)
		}
	})
}
