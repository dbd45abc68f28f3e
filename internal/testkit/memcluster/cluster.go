// Package memcluster runs a cluster in one process, with an in-memory network and storage, for
// integration tests of replicas and their services. It works with testing/synctest.
package memcluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Cluster is an in-process cluster.
type Cluster struct {
	Nodes []*Node
	// Starting simulates a restarted node that is still replaying its log. While Starting is set, a
	// node fails Succession requests about its own leadership, but handles other peer requests.
	Starting atomic.Bool
	// OnClockQuery, if set, is called while a node queries the clock of another.
	OnClockQuery atomic.Pointer[func()]
	t            testing.TB
	mu           sync.Mutex // Guards each node's Replica field, which the methods of the remotes type read concurrently.
}

// New starts a cluster of n nodes. If the change function is not nil, it is called to configure
// each node before the node starts.
func New(t testing.TB, n int, change func(*Node)) *Cluster {
	c := &Cluster{t: t}
	for i := range n {
		m := &Node{ID: fmt.Sprintf("n%d", i+1), Disk: raft.NewInmemStore(), Snapshots: NewSnapshots(), Tuning: Tuning()}
		if change != nil {
			change(m)
		}
		c.Nodes = append(c.Nodes, m)
	}
	for _, m := range c.Nodes {
		c.bootstrap(m)
		c.Start(m)
	}
	return c
}

// Run runs the test function against a new cluster in its own synctest bubble.
func Run(t *testing.T, nodes int, change func(*Node), test func(t *testing.T, c *Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, nodes, change)
		defer c.Close()
		test(t, c)
	})
}

// bootstrap writes the initial Raft configuration to a node's disk.
func (c *Cluster) bootstrap(m *Node) {
	var members raft.Configuration
	for _, o := range c.Nodes {
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(o.ID), Address: raft.ServerAddress(o.ID)})
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(m.ID)
	_, unused := raft.NewInmemTransport("x")
	require.NoError(c.t, raft.BootstrapCluster(conf, m.Disk, m.Disk, m.Snapshots, unused, members))
	c.storeOldLog(m)
}

// Wipe resets the disk of a stopped node to its bootstrap state, so that the node is as far behind
// as possible.
func (c *Cluster) Wipe(m *Node) {
	m.Disk, m.Snapshots = raft.NewInmemStore(), NewSnapshots()
	c.bootstrap(m)
}

// records returns the node records that real nodes would exchange in their peer handshakes.
func (c *Cluster) records() (list []fsm.Node) {
	for _, m := range c.Nodes {
		if !m.Unheard.Load() {
			list = append(list, fsm.Node{ID: m.ID, ClientAddress: m.ID + ":client", FeatureLevel: fsm.FeatureLevel})
		}
	}
	return list
}

// WaitRecords waits until every node knows the address of every other node, and has applied the rise
// of the feature level that follows those records.
func (c *Cluster) WaitRecords() {
	c.t.Helper()
	require.Eventually(c.t, func() bool {
		for _, m := range c.Nodes {
			if m.View().Level() < fsm.FeatureLevel {
				return false
			}
			for _, o := range c.Nodes {
				if _, ok := m.View().Node(o.ID); !ok {
					return false
				}
			}
		}
		return true
	}, time.Minute, 10*time.Millisecond)
}

// Connect restores the Raft connection between two nodes.
func (c *Cluster) Connect(a, b *Node) {
	a.Net.Connect(raft.ServerAddress(b.ID), b.Net)
	b.Net.Connect(raft.ServerAddress(a.ID), a.Net)
}

// Cut breaks the Raft connection between two nodes.
func (c *Cluster) Cut(a, b *Node) {
	a.Net.Disconnect(raft.ServerAddress(b.ID))
	b.Net.Disconnect(raft.ServerAddress(a.ID))
}

// Isolate disconnects a node from all others.
func (c *Cluster) Isolate(m *Node) {
	for _, o := range c.Others(m) {
		c.Cut(m, o)
	}
}

// Heal connects a node to all other running nodes.
func (c *Cluster) Heal(m *Node) {
	for _, o := range c.Others(m) {
		if o.Replica != nil {
			c.Connect(m, o)
		}
	}
}

// Others returns all nodes except m.
func (c *Cluster) Others(m *Node) []*Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(o *Node) bool { return o == m })
}

// Restart crashes a node and restarts it from its stored data.
func (c *Cluster) Restart(m *Node) {
	c.Crash(m)
	c.Start(m)
}

// Close stops all nodes.
func (c *Cluster) Close() {
	for _, m := range c.Nodes {
		if m.Replica != nil {
			c.Crash(m)
		}
	}
}

// Leader waits until one of the given nodes accepts requests as the leader, and returns that node.
// If no nodes are given, it considers all nodes.
func (c *Cluster) Leader(among ...*Node) *Node {
	c.t.Helper()
	if len(among) == 0 {
		among = c.Nodes
	}
	var found *Node
	require.Eventually(c.t, func() bool {
		for _, m := range among {
			if m.Replica != nil && m.Leads() == nil && m.Role() == "leader" {
				found = m
				return true
			}
		}
		return false
	}, 20*time.Second, 10*time.Millisecond, "no leader")
	return found
}

// Applied waits until node m has applied every entry that node l has applied.
func (c *Cluster) Applied(m, l *Node) {
	c.t.Helper()
	want := l.View().Index()
	require.Eventually(c.t, func() bool { return m.View().Index() >= want }, time.Minute, time.Millisecond)
}

// SnapshotAll makes every node take a snapshot once it has caught up with node l.
func (c *Cluster) SnapshotAll(l *Node) {
	c.t.Helper()
	for _, m := range c.Nodes {
		c.Applied(m, l)
		require.NoError(c.t, m.Replica.Snapshot(context.Background()))
	}
}

// Settled retries a request on all running nodes until one responds with OK, and returns that
// response.
func (c *Cluster) Settled(caller transport.Caller, r *kvoncev1.Request) *kvoncev1.Response {
	for {
		for _, m := range c.Nodes {
			if m.Replica == nil {
				continue
			}
			if out := m.Do(caller, r); out.Code == kvoncev1.Code_OK {
				return out
			}
		}
		<-time.After(time.Millisecond)
	}
}

// Tuning returns Raft settings with short timeouts, which suffice for an in-memory cluster.
func Tuning() replica.Tuning {
	t := replica.DefaultTuning()
	t.HeartbeatTimeout, t.ElectionTimeout, t.LeaderLeaseTimeout = 300*time.Millisecond, 300*time.Millisecond, 250*time.Millisecond
	return t
}
