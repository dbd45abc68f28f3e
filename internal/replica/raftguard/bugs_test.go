package raftguard

import (
	"errors"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// logStores opens the real log stores. Each function creates its store in an empty directory.
var logStores = map[string]func(dir string) (closingLog, error){
	"wal": func(dir string) (closingLog, error) {
		if w, err := CreateWAL(filepath.Join(dir, "wal")); err == nil {
			return w, nil
		}
		return OpenWAL(filepath.Join(dir, "wal"))
	},
	"boltdb": func(dir string) (closingLog, error) { return OpenBolt(filepath.Join(dir, "raft.db")) },
}

type closingLog interface {
	raft.LogStore
	io.Closer
}

// An append that was delayed in the network arrives while the follower installs a snapshot, which
// empties its log. Storing that append would leave a gap before the entries after the snapshot.
func TestAppendThatArrivesDuringASnapshotLeavesNoGap(t *testing.T) {
	for name, open := range logStores {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, snapshots := t.TempDir(), raft.NewInmemSnapshotStore()
				start := func() (*follower, closingLog) {
					store, err := open(dir)
					require.NoError(t, err)
					logs := NewCheckedLog(store, nil)
					_, err = logs.Verify()
					require.NoError(t, err)
					return startFollower(t, true, logs, snapshots), store
				}
				f, store := start()
				for last := range uint64(5) {
					require.True(t, f.appendAfter(t, last, snapTerm))
				}

				content, upload := io.Pipe()
				var senders sync.WaitGroup
				senders.Go(func() { assert.True(t, f.sendSnapshotFrom(t, content).Success) })
				synctest.Wait()
				senders.Go(func() { assert.True(t, f.appendAfter(t, 5, snapTerm)) })
				synctest.Wait()
				_, err := io.WriteString(upload, snapshotData())
				require.NoError(t, errors.Join(err, upload.Close()))
				senders.Wait()

				assert.True(t, f.appendAfter(t, snapIndex, snapTerm), "the follower keeps running")
				stop(f.r)
				require.NoError(t, store.Close())
				f, store = start()
				require.True(t, f.appendAfter(t, snapIndex+1, snapTerm))
				f.requireState(t, "new31", "new32")
				stop(f.r)
				require.NoError(t, store.Close())
			})
		})
	}
}

// The follower stored a removal and crashed before it responded, so the leader sends a snapshot from
// before that removal. Raft would keep the entry, but use the snapshot's membership.
func TestSnapshotDoesNotUndoALaterMembershipChange(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		logs := raft.NewInmemStore()
		fill(t, logs, voters("l", "f"), snapTerm, 1, snapIndex, "good")
		require.NoError(t, logs.StoreLog(&raft.Log{Index: snapIndex + 1, Term: snapTerm, Type: raft.LogConfiguration,
			Data: raft.EncodeConfiguration(voters("l"))}))
		f := startFollower(t, guarded, logs, raft.NewInmemSnapshotStore())
		f.install(t)
		require.True(t, f.appendAfter(t, snapIndex+1, snapTerm))
		f.requireState(t, "new32")
		members := f.r.GetConfiguration().Configuration()
		if guarded {
			require.Equal(t, voters("l"), members)
		} else {
			require.Equal(t, voters("l", "f"), members, "fault reproduced")
		}
	})
}

// A leader is deposed while its replication to one follower waits in a backoff. Raft then reads the
// new leader's entries and sends them under its old term. A follower whose log has a later term than
// its own does not restart; see CheckedStable.Verify.
func TestDeposedLeaderSendsNoEntryOfALaterTerm(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		trs := inmem("a", "b", "c")
		n, b, c := newNode("a", trs[0]), newPeer(t, "b", trs[1]), newPeer(t, "c", trs[2])
		tr := NewTransport(trs[0], "a")
		n.transport = tr
		n.bootstrap(t, voters("a", "b", "c"))
		r := n.start(t)
		if guarded {
			tr.SetTerm(r.CurrentTerm)
		}
		elect(t, r, b, "a", "a")
		term, last := r.CurrentTerm(), r.LastIndex()

		var sentLaterTerm atomic.Bool
		failAppends := func(rpc raft.RPC) {
			req, ok := rpc.Command.(*raft.AppendEntriesRequest)
			if ok && slices.ContainsFunc(req.Entries, func(l *raft.Log) bool { return l.Term > req.Term }) {
				sentLaterTerm.Store(true)
			}
			rpc.Respond(nil, errors.New("unreachable"))
		}
		b.set(failAppends)
		c.set(failAppends)
		r.Apply([]byte("lost"), 0)
		time.Sleep(15 * time.Second) // the middle of a backoff of 10 s

		var resp raft.AppendEntriesResponse
		require.NoError(t, b.AppendEntries("a", "a", &raft.AppendEntriesRequest{RPCHeader: header("b"), Term: term + 1,
			PrevLogEntry: last, PrevLogTerm: term, Entries: []*raft.Log{{Index: last + 1, Term: term + 1}}}, &resp))
		require.True(t, resp.Success)
		time.Sleep(15 * time.Second)
		require.Equal(t, !guarded, sentLaterTerm.Load())
	})
}

func TestDeposedLeaderSendsNoSnapshot(t *testing.T) {
	trs := inmem("a", "b")
	newPeer(t, "b", trs[1]).set(func(rpc raft.RPC) { rpc.Respond(&raft.InstallSnapshotResponse{Success: true}, nil) })
	tr := NewTransport(trs[0], "a")
	tr.SetTerm(func() uint64 { return 3 })
	send := func(term uint64) error {
		req := &raft.InstallSnapshotRequest{Term: term, LastLogTerm: 3}
		return tr.InstallSnapshot("b", "b", req, &raft.InstallSnapshotResponse{}, strings.NewReader(""))
	}
	require.ErrorIs(t, send(2), ErrDeposed)
	require.NoError(t, send(3))
}

// A compaction has chosen its range when an installed snapshot empties the log. The node then crashes.
func TestCompactingAnEmptiedWALIsNotMistakenForCorruption(t *testing.T) {
	dir := writeWAL(t, 20)
	w, err := OpenWAL(dir)
	require.NoError(t, err)
	require.NoError(t, errors.Join(w.DeleteRange(1, 9), w.DeleteRange(10, 20), w.DeleteRange(10, 15), w.Close()))
	first, last, err := readWAL(dir)
	require.NoError(t, err)
	require.Zero(t, first+last)
}

// A compaction and the truncation of conflicting entries run at once, and together empty the log.
func TestConcurrentDeletionsFromAWALAreNotMistakenForCorruption(t *testing.T) {
	for range 5 {
		dir := writeWAL(t, 20)
		w, err := OpenWAL(dir)
		require.NoError(t, err)
		var deletions sync.WaitGroup
		deletions.Go(func() { assert.NoError(t, w.DeleteRange(1, 17)) })
		deletions.Go(func() { assert.NoError(t, w.DeleteRange(18, 20)) })
		deletions.Wait()
		require.NoError(t, w.Close())
		_, _, err = readWAL(dir)
		require.NoError(t, err)
	}
}
