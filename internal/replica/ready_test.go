package replica_test

import (
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// delayedSnapshots blocks every incoming snapshot until the test releases it.
type delayedSnapshots struct {
	raft.SnapshotStore
	arriving func()
	released chan struct{}
}

// Create implements raft.SnapshotStore.
func (s *delayedSnapshots) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration,
	configIndex uint64, network raft.Transport) (raft.SnapshotSink, error) {
	s.arriving()
	<-s.released
	return s.SnapshotStore.Create(version, index, term, c, configIndex, network)
}

func awaitReady(t *testing.T, m *Node) {
	t.Helper()
	require.Eventually(t, func() bool { return ready(m) }, time.Minute, 10*time.Millisecond)
}

func TestFollowerIsNotReadyUntilItsSnapshotArrives(t *testing.T) {
	for name, outage := range map[string]struct{ begin, end func(*Cluster, *Node) }{
		"restart":   {(*Cluster).Crash, (*Cluster).Start},
		"partition": {(*Cluster).Isolate, (*Cluster).Heal},
	} {
		t.Run(name, func(t *testing.T) {
			Run(t, 3, func(m *Node) { m.Tuning.TrailingEntries = 0 }, func(t *testing.T, c *Cluster) {
				l := c.Leader()
				c.WaitRecords()
				c.SnapshotAll(l)
				m := c.Others(l)[0]
				arriving, released := make(chan struct{}), make(chan struct{})
				release := sync.OnceFunc(func() { close(released) })
				defer release()
				c.Crash(m)
				m.Snapshots = &delayedSnapshots{m.Snapshots, sync.OnceFunc(func() { close(arriving) }), released}
				c.Start(m)
				awaitReady(t, m)

				outage.begin(c, m)
				<-time.After(5 * m.Tuning.HeartbeatTimeout)
				require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
				require.NoError(t, l.Replica.Snapshot(t.Context()))
				written := l.View().Index()
				outage.end(c, m)

				<-arriving
				require.NotEmpty(t, m.Leader().GetClientAddress())
				require.False(t, ready(m), "%v", m.Service.Checks())
				require.False(t, m.Service.Describe().Ready)
				release()
				awaitReady(t, m)
				require.GreaterOrEqual(t, m.View().Index(), written)
			})
		})
	}
}

func TestRestartedNodeBecomesReadyWithOneMemberDown(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		followers := c.Others(l)
		c.Crash(followers[0])
		c.Restart(followers[1])
		awaitReady(t, followers[1])
		awaitReady(t, l)
	})
}

func TestStoppingNodeIsNotReady(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		awaitReady(t, l)
		l.Close(t.Context())
		require.False(t, ready(l))
	})
}
