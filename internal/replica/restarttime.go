package replica

import (
	"sync"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// Snapshot describes a snapshot: the index of its last entry, the wall clock time at which the
// leader proposed that entry, and its size in bytes. The zero value means no snapshot.
type Snapshot struct {
	Index uint64
	Wall  time.Time
	Size  int64
	// resident is the counted size of the state, to estimate how much has been deleted since.
	resident int64
}

func residentBytes(s *fsm.State) int64 {
	return int64(s.KeySpaceBytes() + s.Registry().ResponseBytes() + s.Inbox().MemoryBytes())
}

// snapshotOf returns the description of a snapshot of state s that has the given size.
func snapshotOf(s *fsm.State, size byteCount) Snapshot {
	return Snapshot{s.Index(), time.UnixMilli(int64(s.Wall())), int64(size), residentBytes(s)}
}

// byteCount is an io.Writer that counts the bytes written to it.
type byteCount int64

// Write implements io.Writer.
func (n *byteCount) Write(b []byte) (int, error) {
	*n += byteCount(len(b))
	return len(b), nil
}

// replay estimates how long a restart would take to reapply the entries after the newest snapshot,
// based on how long this process took to apply them. It also records how long it took to write or
// restore that snapshot, so that the two costs can be compared.
type replay struct {
	mu           sync.Mutex
	last         Snapshot
	applyTime    time.Duration // time spent applying entries since the last snapshot
	totalTime    time.Duration // time spent applying entries since the process started
	snapshotTime time.Duration // time spent writing or restoring the last snapshot
	at           time.Time     // when the last snapshot was written or restored, or zero
}

// applied adds the time spent applying a batch of entries.
func (p *replay) applied(took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.applyTime += took
	p.totalTime += took
}

// ApplyTime returns how long this process has spent applying entries.
func (r *Replica) ApplyTime() time.Duration {
	p := &r.machine.replay
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.totalTime
}

// cost returns how long a replay would take.
func (p *replay) cost() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.applyTime
}

// saved records that a snapshot is on disk. The covered argument is the replay cost at the time
// when the snapshot's state was captured.
func (p *replay) saved(s Snapshot, covered, took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last, p.applyTime, p.snapshotTime, p.at = s, p.applyTime-covered, took, time.Now()
}

// newest returns the time at which the newest snapshot was written or restored, how long that took,
// and the snapshot's description.
func (p *replay) newest() (at time.Time, took time.Duration, s Snapshot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.at, p.snapshotTime, p.last
}

// exceeds reports whether the replay time is above both the given minimum and the time needed to
// write the given number of snapshots.
func (p *replay) exceeds(snapshots int, minimum time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.applyTime > max(minimum, time.Duration(snapshots)*p.snapshotTime)
}
