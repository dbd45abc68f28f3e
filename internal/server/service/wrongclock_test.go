package service_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const year = 365 * 24 * time.Hour

func TestOneWrongClockDoesNotReachTheLog(t *testing.T) {
	t.Parallel()
	for _, offset := range []time.Duration{year, -time.Hour} {
		Run(t, 3, nil, func(t *testing.T, c *Cluster) {
			l := c.Leader()
			time.Sleep(time.Minute)
			l.Ahead.Store(int64(offset))
			mustCall(t, l, "", Put("k", "v"))
			require.WithinDuration(t, time.Now(), time.UnixMilli(int64(l.View().Wall())), time.Second)
			l.Ahead.Store(0)
			require.Equal(t, kvoncev1.InboxResult_GRANTED, mustCall(t, l, "", beginExternal("m", 1)).GetCommand().GetInbox().GetStatus())
		})
	}
}

func TestClockThatIsCorrectedDuringAComparisonDoesNotReachTheLog(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		time.Sleep(time.Minute)
		c.OnClockQuery.Store(new(func() { l.Ahead.Store(0) }))
		l.Ahead.Store(int64(year))
		mustCall(t, l, "", Put("k", "v"))
		require.WithinDuration(t, time.Now(), time.UnixMilli(int64(l.View().Wall())), time.Second)
	})
}

func TestFirstLeaderWithAWrongClockDoesNotRaiseTheMark(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, wrongClockWinsElection)
		defer c.Close()
		l := c.Leader()
		require.Equal(t, "n1", l.ID)
		require.WithinDuration(t, time.Now(), time.UnixMilli(int64(l.View().Wall())), time.Minute)
	})
}

func wrongClockWinsElection(m *Node) {
	if m.ID == "n1" {
		m.Ahead.Store(int64(year))
	} else {
		m.Tuning.HeartbeatTimeout, m.Tuning.ElectionTimeout = 5*time.Second, 5*time.Second
	}
}

// restoreInPlace replaces the snapshot of a stopped node with the restored form of its state.
func restoreInPlace(t *testing.T, m *Node) {
	list, err := m.Snapshots.List()
	require.NoError(t, err)
	meta, content, err := m.Snapshots.Open(list[0].ID)
	require.NoError(t, err)
	state, err := fsm.ReadSnapshot(content)
	require.NoError(t, err)
	state.Restore("test", fsm.ID{1})
	sink, err := m.Snapshots.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, m.Net)
	require.NoError(t, err)
	require.NoError(t, state.WriteSnapshot(sink))
	require.NoError(t, sink.Close())
}

func TestWrongClockDoesNotInflateTheCountersOfARestoredCluster(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		time.Sleep(10 * time.Second) // the leader writes its last entries
		c.SnapshotAll(l)
		c.Close()
		for _, m := range c.Nodes {
			restoreInPlace(t, m)
			wrongClockWinsElection(m)
			c.Start(m)
		}
		l = c.Leader()
		require.Equal(t, "n1", l.ID)
		require.WithinDuration(t, time.Now(), time.UnixMicro(int64(l.View().Revision())), time.Second)
	})
}

// raiseMark lets the leader write with a clock that is a year ahead, while a third voter is down
// and cannot outvote it. It calls the function meanwhile, and then corrects the clock.
func raiseMark(t *testing.T, c *Cluster, meanwhile func(l *Node)) (l *Node) {
	l = c.Leader()
	down := c.Others(l)[0]
	c.Crash(down)
	l.Ahead.Store(int64(year))
	mustCall(t, l, "chief", Put("k", "v"))
	meanwhile(l)
	l.Ahead.Store(0)
	c.Start(down)
	return l
}

func awaitMarkAlarm(t *testing.T, c *Cluster, want bool) {
	t.Helper()
	for _, m := range c.Nodes {
		require.Eventually(t, func() bool { return (warningsByName(m.Service)["clock_mark"] != "") == want },
			time.Minute, 100*time.Millisecond, "alarm on %s", m.ID)
	}
}

func TestClockMarkAlarmSurvivesRestarts(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := raiseMark(t, c, func(*Node) {})
		awaitMarkAlarm(t, c, true)
		c.SnapshotAll(l)
		for _, m := range c.Nodes {
			c.Restart(m)
		}
		awaitMarkAlarm(t, c, true)
	})
}

func TestSlowClockDoesNotRaiseTheMarkAlarm(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		slow := c.Others(c.Leader())[0]
		slow.Ahead.Store(int64(-time.Hour))
		for range 50 {
			require.NotContains(t, warningsByName(slow.Service), "clock_mark")
			time.Sleep(100 * time.Millisecond)
		}
		require.True(t, slow.Stats().ClockAlarm)
	})
}

func TestClockMarkIsResetOnlyToAConfirmedTime(t *testing.T) {
	t.Parallel()
	withAuditLog(t, false, func(t *testing.T, c *Cluster, newEvents func() []string) {
		enableAuth(t, c)
		reset := func(m *Node, token string) *kvoncev1.Response {
			return m.Service.Call(contextAs(t, token), unregistered(&kvoncev1.Command{
				Kind: &kvoncev1.Command_ResetClockMark{ResetClockMark: &kvoncev1.ResetClockMark{}}}))
		}
		newEvents()
		l := raiseMark(t, c, func(l *Node) { require.Equal(t, kvoncev1.Code_CLOCK_BEHIND, reset(l, "chief").GetCode()) })
		awaitMarkAlarm(t, c, true)
		require.Equal(t, kvoncev1.Code_CLOCK_BEHIND, l.Service.Call(contextAs(t, "writer"), beginExternal("m", 1)).GetCode())
		require.Equal(t, kvoncev1.Code_NOT_ALLOWED, reset(l, "operator").GetCode())

		l.Ahead.Store(int64(-time.Hour)) // the two followers outvote the leader
		out := reset(c.Others(l)[0], "chief")
		require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
		require.WithinDuration(t, time.Now(), time.UnixMilli(int64(l.View().Wall())), time.Second)
		l.Ahead.Store(0)
		require.Equal(t, []string{"chief|10.0.0.7:999|clock reset-mark||NOT_APPLIED|CLOCK_BEHIND|",
			"operator|10.0.0.7:999|clock reset-mark||REFUSED|NOT_ALLOWED|",
			"chief|10.0.0.7:999|clock reset-mark||APPLIED|OK|"}, newEvents())
		mustCall(t, l, "writer", beginExternal("m", 1))
		awaitMarkAlarm(t, c, false)
	})
}
