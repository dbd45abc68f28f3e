package raftguard

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func tcp(t *testing.T) *raft.NetworkTransport {
	t.Helper()
	tr, err := raft.NewTCPTransportWithConfig("127.0.0.1:0", nil, &raft.NetworkTransportConfig{
		MaxPool: 3, Timeout: testTimeout, MaxRPCsInFlight: 1, Logger: hclog.NewNullLogger()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = tr.Close() })
	return tr
}

// Reproduces hashicorp/raft #695: the old leader handles a new leader's heartbeat while waiting for
// its own next entry. Without the guard, the old leader stores that entry with the new term, in
// which it was never the leader (G2, G6).
func TestDeposedLeaderStoresNoEntryInNewTerm(t *testing.T) {
	withAndWithoutGuard(t, func(t *testing.T, guarded bool) {
		inner, b := tcp(t), newPeer(t, "b", tcp(t))
		n := newNode("a", inner)
		if guarded {
			n.transport = NewTransport(inner, "a")
		}
		n.bootstrap(t, raft.Configuration{Servers: []raft.Server{
			{ID: "a", Address: inner.LocalAddr()}, {ID: "b", Address: b.LocalAddr()}}})
		r := n.start(t)
		elect(t, r, b, "a", inner.LocalAddr())
		term := r.CurrentTerm()

		var resp raft.AppendEntriesResponse
		beat := &raft.AppendEntriesRequest{RPCHeader: header("b"), Term: term + 1}
		require.NoError(t, b.AppendEntries("a", inner.LocalAddr(), beat, &resp))
		require.Equal(t, term+1, resp.Term)
		err := Await(within(t, testTimeout), r.Apply([]byte("phantom"), time.Second))

		var last raft.Log
		require.NoError(t, n.logs.GetLog(r.LastIndex(), &last))
		if guarded {
			require.ErrorIs(t, err, raft.ErrNotLeader)
			require.Equal(t, term, last.Term)
			return
		}
		require.Equal(t, "phantom", string(last.Data))
		require.Equal(t, term+1, last.Term, "fault reproduced")
	})
}

// onlyTransport is a naive wrapper: embedding raft.Transport hides the optional interfaces.
type onlyTransport struct{ raft.Transport }

// Raft detects pre-vote and Close support with type assertions, and skips each feature if its
// assertion fails.
func TestTransportPreservesPreVoteAndCloseSupport(t *testing.T) {
	withAndWithoutGuard(t, func(t *testing.T, guarded bool) {
		inner := tcp(t)
		n := newNode("a", onlyTransport{inner})
		if guarded {
			n.transport = NewTransport(inner, "a")
		}
		var log strings.Builder
		n.config.Logger = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn})
		r := n.start(t)
		require.NoError(t, Await(within(t, testTimeout), r.Shutdown()))
		require.Equal(t, guarded, inner.IsShutdown(), "raft closes the transport")
		require.Equal(t, !guarded, strings.Contains(log.String(), "pre-vote is disabled"))
	})
}

// jammingTransport is a transport whose pipelines hold only one RPC. The follower rejects the first
// RPC once the sender is blocked on the second.
type jammingTransport struct {
	*raft.InmemTransport
	armed   atomic.Bool
	refused chan struct{}
}

func (j *jammingTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	if !j.armed.Load() {
		return nil, raft.ErrPipelineReplicationNotSupported
	}
	return &jammedPipeline{responses: make(chan raft.AppendFuture), closed: make(chan struct{}), refused: j.refused}, nil
}

type jammedPipeline struct {
	responses chan raft.AppendFuture
	closed    chan struct{}
	refused   chan struct{}
	sent      *raft.AppendEntriesRequest
}

type rejectedAppend struct{ req *raft.AppendEntriesRequest }

func (rejectedAppend) Error() error                          { return nil }
func (rejectedAppend) Start() time.Time                      { return time.Now() }
func (r rejectedAppend) Request() *raft.AppendEntriesRequest { return r.req }
func (r rejectedAppend) Response() *raft.AppendEntriesResponse {
	return &raft.AppendEntriesResponse{Term: r.req.Term}
}

func (j *jammedPipeline) AppendEntries(req *raft.AppendEntriesRequest, _ *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if j.sent == nil {
		j.sent = req
		return rejectedAppend{req}, nil
	}
	j.responses <- rejectedAppend{j.sent}
	close(j.refused)
	<-j.closed // the pipeline stays full until it is read or closed
	return nil, raft.ErrPipelineShutdown
}

func (j *jammedPipeline) Consumer() <-chan raft.AppendFuture { return j.responses }
func (j *jammedPipeline) Close() error                       { close(j.closed); return nil }

// Reproduces #612: after a rejected RPC, Raft stops reading the pipeline's responses, and the
// sender blocks forever on the full pipeline.
func TestTransportAvoidsPipelineDeadlock(t *testing.T) {
	t.Parallel()
	withAndWithoutGuard(t, func(t *testing.T, guarded bool) {
		trs := inmem("a", "b")
		b := newPeer(t, "b", trs[1])
		inner := &jammingTransport{InmemTransport: trs[0], refused: make(chan struct{})}
		n := newNode("a", inner)
		if guarded {
			n.transport = NewTransport(inner, "a")
		}
		n.bootstrap(t, voters("a", "b"))
		r := n.start(t)
		elect(t, r, b, "a", "a")
		inner.armed.Store(true)
		if guarded {
			for range 10 {
				require.NoError(t, Await(within(t, testTimeout), r.Apply([]byte("x"), time.Second)))
			}
			return
		}
		_ = r.Apply([]byte("wakes replication"), time.Second)
		select {
		case <-inner.refused:
		case <-time.After(testTimeout):
			require.Fail(t, "no pipeline was used")
		}
		err := Await(within(t, 300*time.Millisecond), r.Apply([]byte("x"), time.Second))
		require.ErrorIs(t, err, ErrAbandoned, "fault reproduced: replication to b is stuck")
	})
}

// A follower's log ends with entries from a deposed leader. The follower receives a request whose
// commit index is beyond the entries that it can verify from that request. Without the guard, the
// follower applies entries that were never committed (G6).
func TestFollowerDoesNotApplyUnverifiedEntries(t *testing.T) {
	withAndWithoutGuard(t, func(t *testing.T, guarded bool) {
		trs := inmem("leader", "f")
		n := newNode("f", trs[1])
		fill(t, n.logs, voters("leader", "f"), 1, 1, 5, "ok")
		fill(t, n.logs, voters("leader", "f"), 2, 6, 9, "stale")
		r := n.start(t)
		var sender Inner = trs[0]
		if guarded {
			sender = NewTransport(trs[0], "leader")
		}
		req := &raft.AppendEntriesRequest{RPCHeader: header("leader"), Term: 3, PrevLogEntry: 5, PrevLogTerm: 1, LeaderCommitIndex: 8}
		var resp raft.AppendEntriesResponse
		require.NoError(t, sender.AppendEntries("f", "f", req, &resp))
		require.True(t, resp.Success)
		require.Equal(t, uint64(8), req.LeaderCommitIndex, "Raft's request is not modified")
		want := []string{"ok2", "ok3", "ok4", "ok5"}
		if !guarded {
			want = append(want, "stale6", "stale7", "stale8")
		}
		require.Eventually(t, func() bool { return len(n.machine.get()) >= len(want) }, testTimeout, pollInterval)
		require.Equal(t, want, n.machine.get())
		require.Equal(t, uint64(1+len(want)), r.CommitIndex())
	})
}

func TestClampCommitIndex(t *testing.T) {
	entries := []*raft.Log{{Index: 8}, {Index: 9}}
	for name, c := range map[string]struct {
		req  raft.AppendEntriesRequest
		want uint64
	}{
		"heartbeat":             {raft.AppendEntriesRequest{Term: 3}, 0},
		"before the last entry": {raft.AppendEntriesRequest{PrevLogEntry: 7, Entries: entries, LeaderCommitIndex: 8}, 8},
		"at the last entry":     {raft.AppendEntriesRequest{PrevLogEntry: 7, Entries: entries, LeaderCommitIndex: 9}, 9},
		"beyond the entries":    {raft.AppendEntriesRequest{PrevLogEntry: 7, Entries: entries, LeaderCommitIndex: 20}, 9},
		"beyond, no entries":    {raft.AppendEntriesRequest{PrevLogEntry: 7, LeaderCommitIndex: 20}, 7},
		"from the very start":   {raft.AppendEntriesRequest{Entries: entries[:1], LeaderCommitIndex: 20}, 1},
	} {
		require.Equal(t, c.want, clampCommitIndex(&c.req, 100).LeaderCommitIndex, name)
	}
	unstored := raft.AppendEntriesRequest{PrevLogEntry: 7, Entries: entries, LeaderCommitIndex: 9}
	require.Equal(t, uint64(8), clampCommitIndex(&unstored, 8).LeaderCommitIndex, "the leader is still writing the last entry")
	heartbeat := &raft.AppendEntriesRequest{Term: 3}
	require.Same(t, heartbeat, clampCommitIndex(heartbeat, 100))
}
