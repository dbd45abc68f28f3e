package raftguard

import (
	"errors"
	"fmt"
	"math"
	"sync"

	"github.com/hashicorp/raft"
)

// placeholder is the type of the synthetic entry that GetLog returns for a snapshot's last index.
// Raft reads only its index and term. The type is unknown to Raft, so Raft panics if it ever tries
// to apply the entry.
const placeholder raft.LogType = math.MaxUint8

// position identifies a log entry.
type position struct{ index, term uint64 }

// SnapshotGuard keeps a follower's log consistent with its snapshots (hashicorp/raft #697).
//
// A snapshot at (K, term) covers the committed log up to K. If the local log has no entry (K,
// term), its entries up to K may conflict with the committed log, so the guard deletes them. It
// keeps the entries above K because Raft caches its last index; the next append truncates them.
// GetLog(K) then returns a placeholder, so that the leader's next append passes the consistency
// check.
//
// The guard does this when a snapshot completes, and again at startup in case a crash interrupted
// it. It must wrap any log cache, so that deleted entries are also evicted from the cache.
//
// Snapshots that this node takes itself pass through the guard too. They delete nothing, because
// the log either has the entry or has already compacted it.
type SnapshotGuard struct {
	raft.LogStore
	snapshots raft.SnapshotStore

	mu     sync.Mutex
	newest position // position of the newest snapshot
}

// NewSnapshotGuard wraps a log store and a snapshot store, and repairs any inconsistency between
// them that a crash left.
func NewSnapshotGuard(logs raft.LogStore, snapshots raft.SnapshotStore) (*SnapshotGuard, error) {
	g := &SnapshotGuard{LogStore: logs, snapshots: snapshots}
	list, err := snapshots.List()
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	if len(list) > 0 {
		if err := g.reconcile(position{list[0].Index, list[0].Term}); err != nil {
			return nil, err
		}
	}
	return g, nil
}

// Logs returns the guarded log store.
func (g *SnapshotGuard) Logs() raft.LogStore { return guardedLogs{g} }

// Snapshots returns the guarded snapshot store.
func (g *SnapshotGuard) Snapshots() raft.SnapshotStore { return guardedSnapshots{g.snapshots, g} }

// reconcile deletes the log up to a snapshot's position, unless the log has the entry at that
// position. The snapshot must already be on disk.
func (g *SnapshotGuard) reconcile(snapshot position) error {
	isNewest := g.advance(snapshot)
	if !isNewest {
		return nil
	}
	var entry raft.Log
	err := g.GetLog(snapshot.index, &entry)
	switch {
	case err == nil && entry.Term == snapshot.term:
		return nil
	case err != nil && !errors.Is(err, raft.ErrLogNotFound):
		return fmt.Errorf("compare the log with the snapshot at %d: %w", snapshot.index, err)
	}
	return g.discard(snapshot.index)
}

// advance records p as the position of the newest snapshot. It returns false if a newer snapshot
// exists, which happens when a local snapshot completes after a snapshot received from the leader.
func (g *SnapshotGuard) advance(p position) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if p.index < g.newest.index {
		return false
	}
	g.newest = p
	return true
}

// NewestIndex returns the index of the newest snapshot.
func (g *SnapshotGuard) NewestIndex() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.newest.index
}

// discard deletes the log up to index.
func (g *SnapshotGuard) discard(index uint64) error {
	first, last, err := Bounds(g)
	if err != nil {
		return err
	}
	if first == 0 || first > index {
		return nil
	}
	if err := g.DeleteRange(first, min(last, index)); err != nil {
		return fmt.Errorf("delete log entries that conflict with the snapshot at %d: %w", index, err)
	}
	return nil
}

// placeholderFor returns the newest snapshot's position and reports whether a placeholder may
// replace the entry at index. Entry 1 never gets a placeholder, because Raft reads that entry to
// send it, not to compare its term.
func (g *SnapshotGuard) placeholderFor(index uint64) (position, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.newest, index > 1 && index == g.newest.index
}

// guardedLogs is a log store that substitutes a placeholder for the entry at the newest snapshot's
// index, if that entry is missing or its term differs from the snapshot's term. The placeholder has
// the snapshot's term. guardedLogs never reports itself as monotonic, because Raft would then
// delete entries that the guard keeps.
type guardedLogs struct{ *SnapshotGuard }

// IsMonotonic implements raft.MonotonicLogStore.
func (guardedLogs) IsMonotonic() bool { return false }

// GetLog implements raft.LogStore.
func (l guardedLogs) GetLog(index uint64, out *raft.Log) error {
	err := l.LogStore.GetLog(index, out)
	snapshot, mayReplace := l.placeholderFor(index)
	if !mayReplace {
		return err
	}
	isMissing := errors.Is(err, raft.ErrLogNotFound)
	conflicts := err == nil && out.Term != snapshot.term
	if isMissing || conflicts {
		*out = raft.Log{Index: snapshot.index, Term: snapshot.term, Type: placeholder}
		return nil
	}
	return err
}

// guardedSnapshots notifies the guard when a snapshot completes.
type guardedSnapshots struct {
	raft.SnapshotStore
	guard *SnapshotGuard
}

// List implements raft.SnapshotStore. It returns an error if the newest snapshot has been
// deleted. Raft sends the first listed snapshot to followers. Without the error, Raft would
// resend an older snapshot forever, because the log does not continue from that snapshot.
func (s guardedSnapshots) List() ([]*raft.SnapshotMeta, error) {
	// Read the index before listing, because the list may miss a snapshot that completes later.
	newest := s.guard.NewestIndex()
	list, err := s.SnapshotStore.List()
	if err == nil && len(list) > 0 && list[0].Index < newest {
		return nil, &CorruptionError{fmt.Sprintf("the snapshot at %d", newest), "missing from the snapshot store"}
	}
	return list, err
}

// Create implements raft.SnapshotStore.
func (s guardedSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64,
	transport raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, members, membersIndex, transport)
	if err != nil {
		return nil, err
	}
	return &guardedSink{sink, s.guard, position{index, term}}, nil
}

type guardedSink struct {
	raft.SnapshotSink
	guard *SnapshotGuard
	at    position
}

// Close implements io.Closer. It completes the snapshot and reconciles the log with it.
func (s *guardedSink) Close() error {
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	return s.guard.reconcile(s.at)
}
