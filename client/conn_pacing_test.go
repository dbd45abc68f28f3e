package client

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func amongManyClients(c *config) { c.timing.manyClients = 0 }

// crowdedProcess simulates a process with many clients, whose lag is 1 s or none.
type crowdedProcess struct{ lagging atomic.Bool }

func (p *crowdedProcess) option(c *config) {
	amongManyClients(c)
	c.timing.yield = func() {
		if p.lagging.Load() {
			time.Sleep(time.Second)
		}
	}
}

func TestNewClientWaitsUntilItsProcessHasCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, process := newFakeCluster(t, 3), &crowdedProcess{}
		ports := &busyPorts{dial: f.dial}
		process.lagging.Store(true)
		c := f.open(ports.option(), process.option)
		require.Error(t, c.put(within(t, 5*time.Second), "k"))
		require.Zero(t, ports.dials.Load())

		process.lagging.Store(false)
		require.NoError(t, c.put(within(t, 3*time.Second), "k"))
		require.EqualValues(t, 1, ports.dials.Load())
	})
}

func TestNewClientStartsInAProcessThatNeverCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		require.NoError(t, f.open(withLag(time.Second)).put(within(t, time.Millisecond), "k"), "few clients never wait")
		require.NoError(t, f.open(withLag(time.Second), amongManyClients).put(within(t, maxStartLimit+2*time.Second), "k"))
	})
}

func TestFailoverDoesNotWaitForALaggingProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, process := newFakeCluster(t, 3), &crowdedProcess{}
		c := f.open(process.option)
		require.NoError(t, c.put(testCtx(t), "k"))
		process.lagging.Store(true)
		f.setLeader("n2")
		require.NoError(t, c.put(within(t, time.Millisecond), "k"))
	})
}

func TestLaggingProcessPostponesItsStandbys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, process := newFakeCluster(t, 3), &crowdedProcess{}
		ports := &busyPorts{dial: f.dial}
		c := asIfEncrypted(f.open(ports.option(), process.option))
		require.NoError(t, c.put(testCtx(t), "k"))
		process.lagging.Store(true)
		time.Sleep(time.Minute)
		require.EqualValues(t, 1, ports.dials.Load())

		process.lagging.Store(false)
		require.Eventually(t, func() bool { return ports.open.Load() == 3 }, 2*time.Second, 100*time.Millisecond)
	})
}

func TestLaggingProcessPostponesTheMoveToTheLeader(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		leader, process := cluster.Leader(), &crowdedProcess{}
		n.route(tunnel, cluster.Others(leader)[0])
		c := n.open(WithEndpoints(tunnel), process.option)
		require.NoError(t, c.put(testCtx(t), "k"))
		process.lagging.Store(true)
		n.route(advertised(leader), leader)
		time.Sleep(10 * time.Second)
		require.NotEqual(t, leader.ID, connectedNode(c))

		process.lagging.Store(false)
		require.Eventually(t, func() bool { return connectedNode(c) == leader.ID }, 3*time.Second, 100*time.Millisecond)
	})
}
