package node

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The tests in this file reproduce bugs reported in other systems (see jepsen/BUGS.md). They run on
// nodes with real data directories and ports.

// A non-voter's voting status was reset on one of the code paths that handle a rejoining node
// (rqlite #1545).
func TestBugM8NonVoterRemainsNonVoterAfterRestart(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	n4 := c.replacement("n4")
	c.start(n4)
	require.Eventually(t, func() bool { return k.AddMember(testContext(t), "n4", n4.config.ListenRaft) == nil }, testTimeout, 50*time.Millisecond)
	c.ready(n4)
	require.NoError(t, c.halt(n4))
	c.start(n4)
	c.ready(n4)
	leader := c.leaderNode()
	require.NoError(t, c.halt(leader))
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
	s, err := n4.status(testContext(t))
	require.NoError(t, err)
	require.Len(t, s.Members, 4)
	require.Equal(t, []any{"n4", false}, []any{s.Members[3].Id, s.Members[3].Voter})
}

// A leader hit an assertion when it was removed while reads were pending (canonical/raft #231).
func TestBugM12LeaderIsRemovedWhileReadsArePending(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
	leader := c.leaderNode()
	var succeeded, refused atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{}, 16)
	for range cap(ended) {
		go func() {
			defer func() { ended <- struct{}{} }()
			for ctx.Err() == nil {
				out, err := kvoncev1.NewKVClient(leader.conn).Call(ctx, &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{}, Request: memcluster.Get("k")})
				if err != nil || out.Response.Code != kvoncev1.Code_OK {
					refused.Add(1)
					continue
				}
				succeeded.Add(1)
				if kvs := out.Response.GetRead().Kvs; len(kvs) != 1 || string(kvs[0].Value) != "v" {
					t.Error("a read returned the wrong value")
				}
			}
		}()
	}
	require.Eventually(t, func() bool { return succeeded.Load() > 100 }, testTimeout, time.Millisecond)
	require.NoError(t, c.open().RemoveMember(testContext(t), leader.config.ID))
	leader.requireExitAfterRemoval(t)
	require.Eventually(t, func() bool { return refused.Load() > 0 }, testTimeout, time.Millisecond)
	cancel()
	for range cap(ended) {
		<-ended
	}
	require.Equal(t, "v", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
}

// Retrying "add member" failed because the first attempt had succeeded (oxia #571). A removed
// member could not rejoin (vault #8854). Two ids at the same address left a phantom voter (rqlite
// #2778, hashicorp/raft #162).
func TestBugM6M14M16AddingMemberAtReusedAddressIsIdempotent(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	gone := c.nodes[2]
	require.NoError(t, c.halt(gone))
	again := c.replacement("n4")
	again.config.ListenRaft = gone.config.ListenRaft
	c.start(again)
	join := func() error { return k.AddMember(testContext(t), "n4", again.config.ListenRaft) }
	require.Eventually(t, func() bool { return join() == nil }, testTimeout, 50*time.Millisecond, "n4 responds at the address, and n3 does not")
	require.NoError(t, join())
	require.NoError(t, k.RemoveMember(testContext(t), "n3"))
	c.ready(again)
	promote(t, k, "n4")
	s, err := again.status(testContext(t))
	require.NoError(t, err)
	require.Len(t, s.Members, 3)
	require.NoError(t, c.halt(c.nodes[1]))
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code, "two of three are a majority")
}

// Shutting down during a snapshot caused a deadlock (hashicorp/raft #268, #277, #390).
func TestBugS9ShutdownDuringSnapshotDoesNotDeadlock(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 1)
	m := c.nodes[0]
	c.start(m)
	c.ready(m)
	value := strings.Repeat("v", 1<<20)
	for i := range 8 {
		require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put(fmt.Sprint(i), value)).Code)
	}
	for round := range 5 {
		require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", fmt.Sprint(round))).Code)
		core, result := m.node.replica.Load(), make(chan error, 1)
		go func() { result <- core.Snapshot(context.Background()) }()
		c.haltInTime(m, "taking a snapshot")
		select {
		case <-result: // the snapshot may succeed or fail
		case <-time.After(stopWithin):
			t.Fatal("the Snapshot call never returned")
		}
		c.start(m)
		c.ready(m)
		require.Equal(t, fmt.Sprint(round), string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
	}
}

// snapshots lists a node's snapshot directories, including incomplete ones, oldest first. Their
// names end with a timestamp.
func (m *netNode) snapshots(t *testing.T) []string {
	t.Helper()
	list, err := filepath.Glob(filepath.Join(m.config.DataDir, raftDir, "snapshots", "*"))
	require.NoError(t, err)
	timestamp := func(dir string) string { return dir[strings.LastIndex(dir, "-")+1:] }
	slices.SortFunc(list, func(a, b string) int { return strings.Compare(timestamp(a), timestamp(b)) })
	return list
}

// A leader that could not read its own snapshot left the cluster stuck (hashicorp/raft #522).
func TestBugS11ClusterStaysAvailableWhenLeaderLosesItsSnapshot(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	for _, m := range c.nodes {
		m.config.Tuning.TrailingEntries = 0
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	leader := c.leaderNode()
	others := c.others(leader)
	lagging := others[0]
	require.NoError(t, c.halt(lagging))
	for i := range 20 {
		require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", fmt.Sprint(i))).Code)
	}
	require.NoError(t, leader.node.replica.Load().Snapshot(testContext(t)))
	for _, dir := range leader.snapshots(t) {
		require.NoError(t, os.RemoveAll(dir))
	}
	c.start(lagging)
	c.ready(lagging) // The leader has noticed the loss, and handed over to the node that has the entries.
	require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "on")).Code, "writes still succeed")
	require.Equal(t, "on", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
}

// A small corrupt snapshot next to a valid one prevented a node from starting (hiqlite #250).
// kvonce skips a snapshot with an empty metadata file, because the log still holds the snapshot's
// entries. A snapshot with an empty state file stops the node, because the log entries that it
// covers may be gone. The error explains how to recover.
func TestBugK13StartupWithEmptySnapshotNextToValidSnapshot(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for name, starts := range map[string]bool{"meta.json": true, "state.bin": false} {
		t.Run(name, func(t *testing.T) {
			c := newNetCluster(t, 1)
			m := c.nodes[0]
			c.start(m)
			c.ready(m)
			require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "v")).Code)
			require.NoError(t, m.node.replica.Load().Snapshot(testContext(t)))
			require.Equal(t, kvoncev1.Code_OK, c.call(memcluster.Put("k", "w")).Code)
			require.NoError(t, m.node.replica.Load().Snapshot(testContext(t)))
			require.NoError(t, c.halt(m))
			list := m.snapshots(t)
			require.Len(t, list, 2)
			require.NoError(t, os.Truncate(filepath.Join(list[1], name), 0))
			c.start(m)
			if starts {
				c.ready(m)
				require.Equal(t, "w", string(c.call(memcluster.Get("k")).GetRead().Kvs[0].Value))
				return
			}
			err := <-m.ended
			m.stop = nil
			require.Equal(t, ExitDoNotRestart, ExitCode(err), "%v", err)
			require.ErrorContains(t, err, "under a new id")
		})
	}
}

// A peer that accepted data but never responded blocked messages to the other peers until the
// leader stepped down (redpanda-operator #1489). Lost connections were not redialed (partisan #49).
func TestBugN1N2UnresponsivePeerDoesNotBlockOtherPeers(t *testing.T) {
	slow.Test(t)
	c := newNetCluster(t, 3)
	silent, proxy := c.nodes[2], newStallingProxy(t, math.MaxInt64)
	go proxy.run(silent.config.ListenRaft)
	silent.config.AdvertiseRaft = proxy.Addr().String()
	for _, m := range c.nodes {
		m.config.InitialCluster[2].RaftAddress = silent.config.AdvertiseRaft
	}
	c.start(c.nodes...)
	c.ready(c.nodes...)
	k := c.open()
	require.Eventually(t, func() bool {
		_, err := k.TransferLeader(testContext(t), "n1")
		return err == nil && c.leaderIs(c.nodes[0])
	}, testTimeout, 10*time.Millisecond)
	leader := c.nodes[0]
	before := leader.term()
	proxy.left.Store(0)
	slowest := slowestPut(t, k, 5*time.Second)
	require.Less(t, slowest, leader.config.Tuning.LeaderLeaseTimeout, "no write waits for the leader to step down")
	require.Equal(t, before, leader.term(), "no election was needed")

	proxy.left.Store(math.MaxInt64)
	_, err := k.Put(testContext(t), "k", []byte("last"))
	require.NoError(t, err)
	want := c.leaderNode().node.replica.Load().View().Index()
	require.Eventually(t, func() bool { return silent.node.replica.Load().View().Index() >= want }, testTimeout, 10*time.Millisecond)
}

func (m *netNode) term() uint64 { return m.node.replica.Load().Stats().Term }

// slowestPut writes repeatedly for d and returns the highest latency.
func slowestPut(t *testing.T, k *client.Client, d time.Duration) (slowest time.Duration) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		began := time.Now()
		_, err := k.Put(testContext(t), "k", []byte("v"))
		require.NoError(t, err)
		slowest = max(slowest, time.Since(began))
	}
	return slowest
}
