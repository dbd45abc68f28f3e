package raftguard

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// A snapshot is delayed in the network while the follower applies later entries. Without the guard,
// installing the snapshot rolls back the follower's state, and reads return older data (G2).
func TestDelayedSnapshotDoesNotRollBackState(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		f := startFollower(t, guarded, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
		f.install(t)
		require.True(t, f.appendAfter(t, snapIndex, snapTerm))
		require.True(t, f.appendAfter(t, snapIndex+1, snapTerm))
		f.requireState(t, "new31", "new32")
		f.install(t)
		if !guarded {
			f.requireState(t) // fault reproduced: the new entries are gone
			return
		}
		f.requireState(t, "new31", "new32")
		require.True(t, f.appendAfter(t, snapIndex, snapTerm), "the leader continues after the snapshot")
		require.True(t, f.appendAfter(t, snapIndex+2, snapTerm))
		f.requireState(t, "new31", "new32", "new33")
	})
}

// Raft rejects a snapshot from an old term. The guard's response to the sender must include the
// newer term.
func TestSnapshotFromDeposedLeaderIsRejected(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		f := startFollower(t, guarded, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
		f.install(t)
		var beat raft.AppendEntriesResponse
		require.NoError(t, f.leader.AppendEntries("f", "f", &raft.AppendEntriesRequest{RPCHeader: header("l"), Term: snapTerm + 1}, &beat))
		require.True(t, beat.Success)
		resp := f.sendSnapshot(t)
		require.False(t, resp.Success)
		require.Equal(t, uint64(snapTerm+1), resp.Term)
	})
}

// The response to an append was lost, and the follower has since compacted its log. Without the
// guard, the follower rejects the retry, and the leader would eventually send it an old snapshot.
func TestResentEntriesAreAcceptedAfterCompaction(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		f := startFollower(t, guarded, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
		f.install(t)
		for i := range uint64(3) {
			require.True(t, f.appendAfter(t, snapIndex+i, snapTerm))
		}
		f.requireState(t, "new31", "new32", "new33")
		tuning := f.r.ReloadableConfig()
		tuning.TrailingLogs = 0
		require.NoError(t, f.r.ReloadConfig(tuning))
		require.NoError(t, f.r.Snapshot().Error())
		require.Equal(t, guarded, f.appendAfter(t, snapIndex, snapTerm))
		require.Equal(t, guarded, f.appendAfter(t, snapIndex+1, snapTerm))
		require.True(t, f.appendAfter(t, snapIndex+3, snapTerm))
		f.requireState(t, "new31", "new32", "new33", "new34")
	})
}

// injectingTransport is a transport whose incoming RPCs are supplied by the test.
type injectingTransport struct {
	*raft.InmemTransport
	messages chan raft.RPC
}

func (h *injectingTransport) Consumer() <-chan raft.RPC { return h.messages }

// When the transport is closed, an RPC that Raft never consumed gets an error response, so that its
// sender does not have to wait for a timeout.
func TestClosingTransportRespondsToPendingRPC(t *testing.T) {
	inner := &injectingTransport{inmem("a")[0], make(chan raft.RPC)}
	tr := NewTransport(inner, "a")
	require.Equal(t, tr.Consumer(), tr.Consumer(), "Consumer always returns the same channel")
	response := make(chan raft.RPCResponse, 1)
	inner.messages <- raft.RPC{Command: &raft.AppendEntriesRequest{}, RespChan: response}
	require.NoError(t, tr.Close())
	require.NoError(t, tr.Close())
	select {
	case a := <-response:
		require.ErrorIs(t, a.Error, raft.ErrTransportShutdown)
	case <-time.After(testTimeout):
		require.Fail(t, "no response")
	}
}

// The leader and the follower each learn how many committed entries the other has on disk. Neither
// ever overestimates that number.
func TestTransportReportsWhichCommittedEntriesPeerHasOnDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { <-time.After(2 * longTimers) })
		type confirmations map[raft.ServerID]uint64
		record := func(to confirmations) func(raft.ServerID, uint64) {
			return func(id raft.ServerID, index uint64) { to[id] = max(to[id], index) }
		}
		f := startFollower(t, true, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
		byFollower, byLeader := confirmations{}, confirmations{}
		f.transport.(*Transport).SetConfirmed(record(byFollower))
		leader := NewTransport(f.leader, "l")
		leader.SetConfirmed(record(byLeader))
		f.install(t)
		send := func(prev, commit uint64) {
			next := &raft.Log{Index: prev + 1, Term: snapTerm, Type: raft.LogCommand}
			req := &raft.AppendEntriesRequest{RPCHeader: header("l"), Term: snapTerm, PrevLogEntry: prev, PrevLogTerm: snapTerm,
				Entries: []*raft.Log{next}, LeaderCommitIndex: commit}
			require.NoError(t, leader.AppendEntries("f", "f", req, &raft.AppendEntriesResponse{}))
		}
		send(snapIndex+5, snapIndex+6)
		require.Zero(t, byLeader["f"], "the follower rejected an append that leaves a gap")
		send(snapIndex, snapIndex)
		require.Equal(t, confirmations{"f": snapIndex}, byLeader, "uncommitted entries may still be truncated")
		send(snapIndex+1, snapIndex+20)
		require.Equal(t, confirmations{"f": snapIndex + 2}, byLeader)
		require.Equal(t, confirmations{"l": snapIndex + 6}, byFollower)
	})
}
