//go:build !race

// These tests do not run with the race detector. When a member's address changes, hashicorp/raft
// writes the member's id and address under a lock, but reads the id without that lock
// (updateLastAppended in replication.go, 1.7.3). The race is harmless because the id does not
// change, but the detector would fail the test.

package node

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// waitForAddresses waits until every node's log has the current Raft address of every member.
func (c *netCluster) waitForAddresses() {
	c.t.Helper()
	require.Eventually(c.t, func() bool {
		for _, m := range c.nodes {
			if slices.ContainsFunc(c.nodes, func(o *netNode) bool { return m.raftAddress(o.config.ID) != o.config.ListenRaft }) {
				return false
			}
		}
		return true
	}, testTimeout, 20*time.Millisecond)
}

// When all nodes restart at new addresses, they find each other, keep their data and record the new
// addresses in the log.
func TestAllNodesCanChangeAddress(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for name, to := range map[string]func(c *netCluster, old []string) []string{
		"new addresses": func(c *netCluster, _ []string) []string { return []string{c.address(), c.address(), c.address()} },
		// Each old address now belongs to a different node.
		"swapped addresses": func(_ *netCluster, old []string) []string { return append(old[1:], old[0]) },
	} {
		for _, updated := range []int{3, 1} { // how many nodes get the new --initial-cluster
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				c := newNetCluster(t, 3)
				c.start(c.nodes...)
				c.ready(c.nodes...)
				require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
				var old []string
				for _, m := range c.nodes {
					require.NoError(t, c.halt(m))
					old = append(old, m.config.ListenRaft)
				}
				var list []Peer
				for i, address := range to(c, old) {
					c.nodes[i].config.ListenRaft = address
					list = append(list, Peer{ID: c.nodes[i].config.ID, RaftAddress: address})
				}
				for _, m := range c.nodes[:updated] {
					m.config.InitialCluster = list
				}
				c.start(c.nodes...)
				c.ready(c.nodes...)
				require.Equal(t, "v", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
				require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "w")).Code)
				c.waitForAddresses()
			})
		}
	}
}

// raftAddress returns a member's Raft address according to this node's log.
func (m *netNode) raftAddress(id string) string {
	for _, s := range m.node.replica.Load().Members().Servers {
		if string(s.ID) == id {
			return replica.AddressOf(s)
		}
	}
	return ""
}

// A node that replaces a failed one can reuse its address.
func TestReplacementCanReuseOldAddress(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	broken, k := c.nodes[2], c.open()
	require.ErrorIs(t, k.AddMember(testContext(t), "n4", broken.config.ListenRaft), client.ErrRefused, "n3 still responds at that address")
	require.NoError(t, c.halt(broken))
	n4 := c.replacement("n4")
	n4.config.ListenRaft = broken.config.ListenRaft
	c.start(n4)
	require.Eventually(t, func() bool { return k.AddMember(testContext(t), "n4", n4.config.ListenRaft) == nil }, testTimeout, 50*time.Millisecond)
	leader := c.leaderNode()
	require.Empty(t, leader.raftAddress("n3"), "n3 no longer has an address")
	c.ready(n4)
	promote(t, k, "n4")
	require.NoError(t, k.RemoveMember(testContext(t), "n3"))
	require.NoError(t, c.halt(leader))
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code, "n4 is part of the quorum")
}

// An operator can set a member's address, for example to a host name. That address is kept as long
// as the member responds there.
func TestUpdateMemberSetsAddress(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	require.ErrorContains(t, k.UpdateMember(testContext(t), "n2", c.nodes[2].config.ListenRaft), "is node n3, not n2")
	require.ErrorIs(t, k.UpdateMember(testContext(t), "n2", c.address()), client.ErrRefused)
	_, port, err := net.SplitHostPort(c.nodes[1].config.ListenRaft)
	require.NoError(t, err)
	name := "localhost:" + port
	require.NoError(t, k.UpdateMember(testContext(t), "n2", name))
	require.NoError(t, k.UpdateMember(testContext(t), "n2", name), "again")
	leader := c.leaderNode()
	leader.node.replica.Load().CorrectAddresses(testContext(t))
	require.Equal(t, name, leader.raftAddress("n2"))
}

// If a node's advertised address is unreachable, the node reports the problem in its status until
// an operator sets the correct address.
func TestNodeReportsUnreachableAdvertisedAddress(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	m := c.nodes[2]
	require.NoError(t, c.halt(m))
	m.config.ListenRaft, m.config.AdvertiseRaft = c.address(), c.address() // nothing listens at the advertised address
	c.start(m)
	reports := func(texts ...string) func() bool {
		return func() bool {
			s, err := m.status(testContext(t))
			return err == nil && !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(s.GetLeaderless(), text) })
		}
	}
	require.Eventually(t, reports("n1 cannot reach this node at its advertised address "+m.config.AdvertiseRaft, "n2 cannot reach"), testTimeout, 100*time.Millisecond)
	require.NoError(t, c.open().UpdateMember(testContext(t), "n3", m.config.ListenRaft))
	c.ready(m)

	for _, o := range c.others(m) {
		require.NoError(t, c.halt(o))
	}
	require.Eventually(t, reports("n1 does not respond", "n2 does not respond"), testTimeout, 100*time.Millisecond)
}

// Clients keep writing while the nodes change address, first one by one and then all at once. The
// final sum equals the number of acknowledged increments.
func TestNodesChangeAddressUnderLoad(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k, work := c.open(), new(errgroup.Group)
	var moving atomic.Bool
	moving.Store(true)
	var sum atomic.Int64
	for range 4 {
		work.Go(func() error {
			for moving.Load() {
				if _, err := k.Increment(t.Context(), "sum", 1); err != nil {
					return err
				}
				sum.Add(1)
			}
			return nil
		})
	}
	for _, all := range [][]*netNode{c.nodes[:1], c.nodes[1:2], c.nodes[2:], c.nodes} {
		for _, m := range all {
			require.NoError(t, c.halt(m))
			m.config.ListenRaft = c.address()
		}
		for _, m := range c.nodes {
			m.config.InitialCluster = nil
			for _, o := range c.nodes {
				m.config.InitialCluster = append(m.config.InitialCluster, Peer{ID: o.config.ID, RaftAddress: o.config.ListenRaft})
			}
		}
		c.start(all...)
		c.ready(c.nodes...)
		c.waitForAddresses()
	}
	moving.Store(false)
	require.NoError(t, work.Wait())
	got, err := k.Get(t.Context(), "sum")
	require.NoError(t, err)
	require.Equal(t, strconv.FormatInt(sum.Load(), 10), string(got.Value))
}

// A node can change address even if its old address accepts connections but never responds.
func TestAddressChangeWithUnresponsiveOldAddress(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	m := c.nodes[2]
	require.NoError(t, c.halt(m))
	silent, err := net.Listen("tcp", m.config.ListenRaft)
	require.NoError(t, err)
	defer func() { require.NoError(t, silent.Close()) }()
	m.config.ListenRaft = c.address()
	c.start(m)
	c.ready(m)
	c.waitForAddresses()
}
