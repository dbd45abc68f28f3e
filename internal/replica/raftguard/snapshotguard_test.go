package raftguard

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// The snapshot in these tests is at (snapIndex, snapTerm) and contains the leader's commands
// 2..snapIndex.
const (
	snapIndex = 30
	snapTerm  = 3
)

func snapshotData() string {
	var b strings.Builder
	for i := 2; i <= snapIndex; i++ {
		fmt.Fprintf(&b, "good%d ", i)
	}
	return strings.TrimSpace(b.String())
}

// staleLog returns the log of a node that was partitioned. The log ends with uncommitted entries
// from term 2.
func staleLog(t *testing.T, last uint64) *raft.InmemStore {
	t.Helper()
	s := raft.NewInmemStore()
	fill(t, s, voters("l", "f"), 1, 1, 5, "good")
	fill(t, s, voters("l", "f"), 2, 6, last, "stale")
	return s
}

// follower is a real Raft node for which the test acts as the leader.
type follower struct {
	*node
	r      *raft.Raft
	leader *raft.InmemTransport
}

// startFollower starts a follower on the given stores.
func startFollower(t *testing.T, guarded bool, logs raft.LogStore, snapshots raft.SnapshotStore) *follower {
	t.Helper()
	trs := inmem("l", "f")
	n := newNode("f", trs[1])
	n.logs, n.snapshots = logs, snapshots
	if !guarded {
		return &follower{n, n.start(t), trs[0]}
	}
	guard, err := NewSnapshotGuard(logs, snapshots)
	require.NoError(t, err)
	tr := NewTransport(trs[1], "f")
	tr.SetLog(guard.Logs())
	n.logs, n.snapshots, n.transport = guard.Logs(), guard.Snapshots(), tr
	r := n.start(t)
	tr.SetApplied(r.AppliedIndex)
	tr.SetRaft(r)
	return &follower{n, r, trs[0]}
}

func (f *follower) install(t *testing.T) {
	t.Helper()
	require.True(t, f.sendSnapshot(t).Success)
}

// sendSnapshot sends the test snapshot to the follower and returns its response.
func (f *follower) sendSnapshot(t *testing.T) raft.InstallSnapshotResponse {
	t.Helper()
	return f.sendSnapshotFrom(t, strings.NewReader(snapshotData()))
}

func (f *follower) sendSnapshotFrom(t *testing.T, content io.Reader) (resp raft.InstallSnapshotResponse) {
	t.Helper()
	req := &raft.InstallSnapshotRequest{RPCHeader: header("l"), SnapshotVersion: 1, Term: snapTerm,
		LastLogIndex: snapIndex, LastLogTerm: snapTerm, Size: int64(len(snapshotData())),
		Configuration: raft.EncodeConfiguration(voters("l", "f")), ConfigurationIndex: 1}
	require.NoError(t, f.leader.InstallSnapshot("f", "f", req, &resp, content))
	return resp
}

// appendAfter sends the entry that follows (index, term), and reports whether the follower accepted
// it.
func (f *follower) appendAfter(t *testing.T, index, term uint64) bool {
	t.Helper()
	next := &raft.Log{Index: index + 1, Term: snapTerm, Type: raft.LogCommand, Data: fmt.Appendf(nil, "new%d", index+1)}
	var resp raft.AppendEntriesResponse
	require.NoError(t, f.leader.AppendEntries("f", "f", &raft.AppendEntriesRequest{RPCHeader: header("l"), Term: snapTerm,
		PrevLogEntry: index, PrevLogTerm: term, Entries: []*raft.Log{next}, LeaderCommitIndex: index + 1}, &resp))
	return resp.Success
}

func (f *follower) requireState(t *testing.T, more ...string) {
	t.Helper()
	want := append(strings.Fields(snapshotData()), more...)
	require.Eventually(t, func() bool { return len(f.machine.get()) >= len(want) }, testTimeout, pollInterval)
	require.Equal(t, want, f.machine.get())
}

// staleLogEnds lists the indexes at which the stale logs in these tests end: before, at and after
// the snapshot's index.
var staleLogEnds = map[string]uint64{"before": snapIndex - 3, "at": snapIndex, "after": snapIndex + 8}

// Reproduces hashicorp/raft #697. Without the guard, a follower whose stale log reaches the
// snapshot's index rejects the next entries, so the leader resends the snapshot forever. A follower
// whose log ends earlier keeps uncommitted entries, and replicates them if it becomes the leader
// (G6).
func TestInstalledSnapshotDiscardsConflictingLog(t *testing.T) {
	for name, last := range staleLogEnds {
		for _, cached := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s cached=%v", name, cached), func(t *testing.T) {
				withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
					var logs raft.LogStore = staleLog(t, last)
					if cached {
						logs = throughCache(t, logs)
					}
					f := startFollower(t, guarded, logs, raft.NewInmemSnapshotStore())
					f.install(t)
					f.install(t) // the leader resends the snapshot if the first response was lost
					var l raft.Log
					stale := f.logs.GetLog(20, &l)
					accepted := f.appendAfter(t, snapIndex, snapTerm)
					if !guarded {
						require.Equal(t, last < snapIndex, accepted, "fault reproduced: livelock")
						require.NoError(t, stale, "fault reproduced")
						require.Equal(t, "stale20", string(l.Data))
						return
					}
					require.True(t, accepted)
					require.ErrorIs(t, stale, raft.ErrLogNotFound)
					require.True(t, f.appendAfter(t, snapIndex+1, snapTerm))
					f.requireState(t, "new31", "new32")
					at, err := f.logs.LastIndex()
					require.NoError(t, err)
					require.Equal(t, uint64(snapIndex+2), at, "stale entries after the snapshot are truncated")
				})
			})
		}
	}
}

// throughCache wraps a log in a cache that holds all of its entries, as if they had just been
// stored.
func throughCache(t *testing.T, logs raft.LogStore) raft.LogStore {
	t.Helper()
	cache, err := raft.NewLogCache(64, logs)
	require.NoError(t, err)
	last, err := logs.LastIndex()
	require.NoError(t, err)
	for i := uint64(1); i <= last; i++ {
		l := new(raft.Log)
		require.NoError(t, logs.GetLog(i, l))
		require.NoError(t, cache.StoreLog(l))
	}
	return cache
}

// The process crashes after storing a snapshot but before deleting the conflicting log entries.
func TestConflictingLogIsDiscardedAfterCrash(t *testing.T) {
	for name, last := range staleLogEnds {
		t.Run(name, func(t *testing.T) {
			withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
				logs, snapshots := staleLog(t, last), raft.NewInmemSnapshotStore()
				persist(t, snapshots, snapIndex, snapTerm)
				f := startFollower(t, guarded, logs, snapshots)
				accepted := f.appendAfter(t, snapIndex, snapTerm)
				if !guarded {
					require.Equal(t, last < snapIndex, accepted, "fault reproduced")
					return
				}
				require.True(t, accepted)
				f.requireState(t, "new31")
				var l raft.Log
				require.ErrorIs(t, f.logs.GetLog(20, &l), raft.ErrLogNotFound)

				stop(f.r)
				again := startFollower(t, true, logs, snapshots)
				require.True(t, again.appendAfter(t, snapIndex+1, snapTerm), "and after one more restart")
				again.requireState(t, "new31", "new32")
			})
		})
	}
}

// persist writes a complete snapshot to s.
func persist(t *testing.T, s raft.SnapshotStore, index, term uint64) {
	t.Helper()
	require.NoError(t, sink(t, s, index, term).Close())
}

func sink(t *testing.T, s raft.SnapshotStore, index, term uint64) raft.SnapshotSink {
	t.Helper()
	k, err := s.Create(1, index, term, voters("l", "f"), 1, inmem("f")[0])
	require.NoError(t, err)
	_, err = k.Write([]byte(snapshotData()))
	require.NoError(t, err)
	return k
}

func newGuard(t *testing.T, logs raft.LogStore) *SnapshotGuard {
	t.Helper()
	g, err := NewSnapshotGuard(logs, raft.NewInmemSnapshotStore())
	require.NoError(t, err)
	return g
}

// A snapshot that a node takes itself always matches its log.
func TestLocalSnapshotDeletesNoLogEntries(t *testing.T) {
	logs := raft.NewInmemStore()
	fill(t, logs, voters("l", "f"), snapTerm, 1, snapIndex+5, "good")
	g := newGuard(t, logs)
	persist(t, g.Snapshots(), snapIndex, snapTerm)
	first, err := logs.FirstIndex()
	require.NoError(t, err)
	require.Equal(t, uint64(1), first)

	require.NoError(t, g.Logs().DeleteRange(1, snapIndex), "the compaction")
	persist(t, g.Snapshots(), snapIndex, snapTerm)
	last, err := logs.LastIndex()
	require.NoError(t, err)
	require.Equal(t, uint64(snapIndex+5), last)
	var l raft.Log
	require.NoError(t, g.Logs().GetLog(snapIndex, &l))
	require.Equal(t, raft.Log{Index: snapIndex, Term: snapTerm, Type: placeholder}, l)
	require.ErrorIs(t, g.Logs().GetLog(snapIndex-1, &l), raft.ErrLogNotFound)
}

// A local snapshot completes after a newer snapshot from the leader has been stored.
func TestOlderSnapshotDoesNotReplaceNewerOne(t *testing.T) {
	g := newGuard(t, staleLog(t, 40))
	own := sink(t, g.Snapshots(), 5, 1)
	persist(t, g.Snapshots(), snapIndex, snapTerm)
	require.NoError(t, own.Close())
	var l raft.Log
	require.NoError(t, g.Logs().GetLog(snapIndex, &l))
	require.Equal(t, uint64(snapTerm), l.Term)
}

func TestCancelledSnapshotChangesNothing(t *testing.T) {
	logs := staleLog(t, 40)
	g := newGuard(t, logs)
	require.NoError(t, sink(t, g.Snapshots(), snapIndex, snapTerm).Cancel())
	var l raft.Log
	require.NoError(t, g.Logs().GetLog(snapIndex, &l))
	require.Equal(t, "stale30", string(l.Data))
}

// Raft sends entry 1 without checking a previous entry, so a placeholder at that index would reach
// followers.
func TestFirstEntryIsNeverAPlaceholder(t *testing.T) {
	g := newGuard(t, raft.NewInmemStore())
	persist(t, g.Snapshots(), 1, 1)
	require.ErrorIs(t, g.Logs().GetLog(1, new(raft.Log)), raft.ErrLogNotFound)
}

// A leader compacts its log between reading two entries, and gets a placeholder for the second
// entry. A follower that received the placeholder would crash, and would crash again on every
// restart.
func TestPlaceholderIsNeverSent(t *testing.T) {
	logs := raft.NewInmemStore()
	fill(t, logs, voters("l", "f"), snapTerm, 1, snapIndex, "good")
	g := newGuard(t, logs)
	persist(t, g.Snapshots(), snapIndex, snapTerm)
	require.NoError(t, g.Logs().DeleteRange(1, snapIndex))
	var found raft.Log
	require.NoError(t, g.Logs().GetLog(snapIndex, &found))
	sent := 0
	tr := newScripted("l", func(raft.ServerID, *raft.AppendEntriesRequest) (uint64, error) { sent++; return snapTerm, nil })
	req := &raft.AppendEntriesRequest{Term: snapTerm, PrevLogEntry: snapIndex - 1, PrevLogTerm: snapTerm, Entries: []*raft.Log{&found}}
	require.ErrorIs(t, tr.AppendEntries("f", "f", req, &raft.AppendEntriesResponse{}), errCompacted)
	require.Zero(t, sent)
}

// unreadable is a log whose reads fail. It fails the test if any entry is deleted.
type unreadable struct {
	*raft.InmemStore
	t *testing.T
}

var errRead = errors.New("read error")

func (unreadable) GetLog(uint64, *raft.Log) error { return errRead }
func (u unreadable) DeleteRange(low, high uint64) error {
	require.Failf(u.t, "deleted", "%d..%d", low, high)
	return nil
}

// A read error must not cause entries to be deleted, and must reach Raft and the operator.
func TestLogReadErrorIsNotTreatedAsMissingEntry(t *testing.T) {
	logs, snapshots := staleLog(t, 40), raft.NewInmemSnapshotStore()
	persist(t, snapshots, snapIndex, snapTerm)
	_, err := NewSnapshotGuard(unreadable{logs, t}, snapshots)
	require.ErrorIs(t, err, errRead)

	g := newGuard(t, raft.NewInmemStore())
	g.LogStore = unreadable{logs, t}
	require.ErrorIs(t, sink(t, g.Snapshots(), snapIndex, snapTerm).Close(), errRead)
	require.ErrorIs(t, g.Logs().GetLog(snapIndex, new(raft.Log)), errRead)
}

// monotonic is a log store that declares that gaps are not allowed.
type monotonic struct{ *raft.InmemStore }

func (monotonic) IsMonotonic() bool { return true }

// Raft deletes the whole log of a monotonic store after restoring a snapshot.
func TestGuardedLogIsNotMonotonic(t *testing.T) {
	m, ok := newGuard(t, monotonic{raft.NewInmemStore()}).Logs().(raft.MonotonicLogStore)
	require.True(t, !ok || !m.IsMonotonic())
}
