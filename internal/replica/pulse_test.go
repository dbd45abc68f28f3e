package replica_test

import (
	"context"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// pastLiveness is longer than the time after which a stuck node is no longer live.
const pastLiveness = 35 * time.Second

// raftCheck returns the readiness check of the Raft loop.
func raftCheck(t *testing.T, m *Node) service.Check {
	checks := m.Service.Checks()
	i := slices.IndexFunc(checks, func(c service.Check) bool { return c.Name == "raft" })
	require.NotEqual(t, -1, i)
	return checks[i]
}

// requireStaysLive checks the nodes every second, for longer than liveness takes to fail.
func requireStaysLive(t *testing.T, nodes ...*Node) {
	for range pastLiveness / time.Second {
		time.Sleep(time.Second)
		for _, m := range nodes {
			require.NoError(t, m.Service.Live(), m.ID)
			require.Empty(t, m.Fatal, m.ID)
		}
	}
}

// blockLoop blocks a node's Raft loop until the returned function is called.
func blockLoop(t *testing.T, c *Cluster, m *Node) (release func()) {
	stuck, release := context.WithCancel(t.Context())
	m.BlockLoopAtNextVote(stuck.Done())
	_ = c.Others(m)[0].Net.RequestVote(raft.ServerID(m.ID), raft.ServerAddress(m.ID),
		&raft.RequestVoteRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}, &raft.RequestVoteResponse{})
	return release
}

// A stuck leader keeps sending heartbeats, so only its own health checks can reveal it.
func TestStuckRaftLoopFailsHealthChecks(t *testing.T) {
	t.Parallel()
	Run(t, 2, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		release := blockLoop(t, c, l)
		defer release()

		time.Sleep(10 * time.Second)
		require.Equal(t, "leader", l.Role())
		require.False(t, ready(l))
		require.Contains(t, raftCheck(t, l).Detail, "the Raft loop has not responded")
		require.NoError(t, l.Service.Live())
		require.Empty(t, l.Fatal)
		time.Sleep(pastLiveness)
		require.ErrorContains(t, l.Service.Live(), "restart the node")
		require.Len(t, l.Fatal, 1)
		require.ErrorContains(t, <-l.Fatal, "the Raft loop has not responded")
		require.NoError(t, c.Others(l)[0].Service.Live())

		release()
		c.Restart(l)
		c.Settled(transport.Caller{}, Put("k", "v"))
		require.NoError(t, l.Service.Live())
		require.True(t, raftCheck(t, l).OK)
	})
}

func TestStuckNodeWithLostFilesHaltsInsteadOfExiting(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		// A halted leader would leave unresolved Raft futures, which synctest rejects.
		m := c.Others(c.Leader())[0]
		c.WaitRecords()
		m.Files().SetLoss(io.ErrUnexpectedEOF)
		defer blockLoop(t, c, m)()
		requireStaysLive(t, m)
		require.True(t, m.Files().Halted())
	})
}

func TestLeaderThatCannotApplyTransfersLeadership(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		b := newBacklog(t, l)
		defer b.release()
		b.add(transport.Caller{}, Put("k", "v"))
		time.Sleep(5 * time.Second)
		require.Equal(t, "leader", l.Role())
		time.Sleep(10 * time.Second)
		require.Equal(t, "follower", l.Role())

		// These entries fill the apply goroutine's queue, which also blocks the Raft loop.
		l.AcceptAnyBacklog()
		next := c.Leader(c.Others(l)...)
		for range 140 {
			require.Equal(t, kvoncev1.Code_OK, next.Do(transport.Caller{}, Put("k", "w")).Code)
			time.Sleep(30 * time.Millisecond)
		}
		time.Sleep(pastLiveness)
		require.Empty(t, l.Fatal)
		b.release()
		c.Applied(l, next)
	})
}

func TestLeaderThatCannotApplyOrTransferStartsAnElection(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		b, term := newBacklog(t, l), l.Leader().GetTerm()
		defer b.release()
		b.add(transport.Caller{}, Put("k", "v"))
		time.Sleep(time.Second)
		release := blockLoop(t, c, l)
		defer release()
		time.Sleep(20 * time.Second)
		require.Greater(t, c.Leader(c.Others(l)...).Leader().GetTerm(), term)
		require.Empty(t, l.Fatal)
		release()
		time.Sleep(5 * time.Second) // lets Raft resolve the abandoned transfer
	})
}

func TestLeaderStaysIfNoVoterAppliesFaster(t *testing.T) {
	t.Parallel()
	Run(t, 2, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		defer newBacklog(t, c.Others(l)[0]).release()
		b, term := newBacklog(t, l), l.Leader().GetTerm()
		defer b.release()
		b.add(transport.Caller{}, Put("k", "v"))
		time.Sleep(pastLiveness)
		require.Equal(t, term, l.Leader().GetTerm())
		require.Empty(t, l.Fatal)
	})
}

func TestStuckApplyFailsLiveness(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		time.Sleep(time.Second)
		synctest.Wait()
		stuck, release := context.WithCancel(t.Context())
		defer release()
		l.BlockApply(stuck.Done())
		l.Service.Do(transport.Caller{}, Put("k", "v"), func(*kvoncev1.Response) {})
		time.Sleep(pastLiveness)
		require.False(t, ready(l))
		require.Error(t, l.Service.Live())
		release()
		time.Sleep(3 * time.Second)
		require.NoError(t, l.Service.Live())
	})
}

func TestLivenessSurvivesLostQuorumAndReplay(t *testing.T) {
	t.Parallel()
	Run(t, 2, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		c.Isolate(l)
		requireStaysLive(t, c.Nodes...)
		require.True(t, raftCheck(t, l).OK)

		c.Restart(l)
		synctest.Wait()
		slow, finish := context.WithCancel(t.Context())
		defer finish()
		l.BlockApply(slow.Done())
		require.Eventually(t, func() bool { return l.Stats().CommitIndex > 0 }, time.Minute, 100*time.Millisecond)
		requireStaysLive(t, l)
		require.False(t, l.View().Initialized(), "the replay is still running")
	})
}

// slowSnapshots is a snapshot store whose snapshots open only once done is closed.
type slowSnapshots struct {
	raft.SnapshotStore
	done <-chan struct{}
}

func (s slowSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	<-s.done
	return s.SnapshotStore.Open(id)
}

func TestLivenessSurvivesSnapshotInstall(t *testing.T) {
	t.Parallel()
	Run(t, 1, func(m *Node) { m.Tuning.TrailingEntries = 1 }, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for i := range 5 {
			c.Settled(transport.Caller{}, Put(fmt.Sprint(i), "v"))
		}
		c.SnapshotAll(l)
		slow, finish := context.WithCancel(t.Context())
		m := &Node{ID: "n2:1", Disk: raft.NewInmemStore(), Snapshots: slowSnapshots{NewSnapshots(), slow.Done()}, Tuning: Tuning()}
		c.Start(m)
		defer c.Crash(m)
		defer finish()
		time.Sleep(2 * time.Second)
		require.Empty(t, m.Members().Servers, "probing must not bootstrap a node that waits to join")
		require.NoError(t, l.AddMember(timeoutCtx(t), m.ID, m.ID))
		requireStaysLive(t, m)
		require.Contains(t, raftCheck(t, m).Detail, "installing a snapshot")
	})
}
