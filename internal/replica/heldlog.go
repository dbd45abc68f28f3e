package replica

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

const (
	// maxHeldLogBytes limits the entries that stay on disk only for the continuous backup. A node
	// verifies its whole log at startup, so more would also delay a restart.
	maxHeldLogBytes = 2 << 30
	// lowDiskHeldLogBytes replaces that limit while the disk is below its reserve. Holding nothing
	// would break the backup's chain at every snapshot.
	lowDiskHeldLogBytes = lowDiskLogBytes
	// entrySizeSamples is how many entries are read to estimate the size of a range.
	entrySizeSamples = 64
)

// heldLog is a log store that postpones the compaction of entries that the continuous backup still
// needs. If they exceed the limit, it deletes them all, because a part would not close the gap.
type heldLog struct {
	raft.LogStore
	snapshotIndex func() uint64
	needed        atomic.Uint64 // the first entry to keep, or 0 without a continuous backup
	lowDisk       atomic.Bool

	mu         sync.Mutex
	compacted  uint64 // the index up to which Raft considers the log compacted
	entryBytes uint64 // the estimated average size of the held entries
}

// DeleteRange implements raft.LogStore.
func (l *heldLog) DeleteRange(low, high uint64) error {
	if high > l.snapshotIndex() { // not a compaction: these entries conflict with the leader's log
		return l.LogStore.DeleteRange(low, high)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.compacted, l.entryBytes = high, 0
	if from, held := l.holds(low); held {
		high = from - 1
	}
	if high < low {
		return nil
	}
	return l.LogStore.DeleteRange(low, high)
}

// release completes a postponed compaction if it need not or must not wait any longer. Waiting for
// the next snapshot would not do, because on a full disk none may fit.
func (l *heldLog) release() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.needed.Load() == 0 && !l.lowDisk.Load() {
		return nil
	}
	first, err := l.FirstIndex()
	if err != nil || first == 0 || first > l.compacted {
		return err
	}
	if _, held := l.holds(first); held {
		return nil
	}
	return l.LogStore.DeleteRange(first, l.compacted)
}

// holds reports whether compacted entries must stay, and from which index. The log starts at first.
func (l *heldLog) holds(first uint64) (from uint64, held bool) {
	needed := l.needed.Load()
	if from = max(needed, first); needed == 0 || from > l.compacted {
		return 0, false
	}
	if l.entryBytes == 0 {
		l.entryBytes = l.averageSize(from, l.compacted)
	}
	limit := uint64(maxHeldLogBytes)
	if l.lowDisk.Load() {
		limit = lowDiskHeldLogBytes
	}
	return from, (l.compacted-from+1)*l.entryBytes <= limit
}

// averageSize estimates the size on disk of the entries in a range. Unlike a counter, a sample also
// works after a restart.
func (l *heldLog) averageSize(low, high uint64) uint64 {
	const overhead = 64
	var bytes, samples uint64
	for i := low; i <= high; i += (high-low)/entrySizeSamples + 1 {
		var e raft.Log
		if l.GetLog(i, &e) == nil {
			bytes, samples = bytes+uint64(len(e.Data)), samples+1
		}
	}
	return overhead + bytes/max(samples, 1)
}

// holdLog wraps the guarded log. Entries that an earlier process held count as compacted.
func (r *Replica) holdLog(guard *raftguard.SnapshotGuard) raft.LogStore {
	snapshot := guard.NewestIndex()
	r.held = &heldLog{LogStore: guard.Logs(), snapshotIndex: guard.NewestIndex,
		compacted: snapshot - min(snapshot, r.config.Tuning.TrailingEntries)}
	if r.config.ShipsLog {
		r.HoldLogFrom(1)
	}
	r.entries = guard.LogStore // below the guard, which invents an entry at the snapshot's index
	return r.held
}

// HoldLogFrom keeps the entry at index and all later ones on disk, up to a limit.
func (r *Replica) HoldLogFrom(index uint64) { r.held.needed.Store(max(index, 1)) }

// SetBelowDiskReserve reports whether the disk has less free space than the node's routine work
// needs. The node then holds almost no log for the continuous backup.
func (r *Replica) SetBelowDiskReserve(below bool) { r.held.lowDisk.Store(below) }

// Committed returns a log entry that this node has applied. It returns raft.ErrLogNotFound for a
// later entry, which a new leader could still replace, and for one that is no longer on disk.
func (r *Replica) Committed(index uint64) (raft.Log, error) {
	var e raft.Log
	if index > r.View().Index() {
		return e, raft.ErrLogNotFound
	}
	err := r.entries.GetLog(index, &e)
	return e, err
}
