package replica

import (
	"sync"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// Snapshot is what a snapshot holds: the state after an entry, which a leader proposed at some time, in so many bytes. Its zero value stands for none.
type Snapshot struct {
	Index uint64
	Wall  time.Time
	Size  int64
}

// snapshotOf describes a state that was written in so many bytes.
func snapshotOf(s *fsm.State, size byteCount) Snapshot {
	return Snapshot{s.Index(), time.UnixMilli(int64(s.Wall())), int64(size)}
}

// byteCount counts what is written.
type byteCount int64

// Write implements io.Writer.
func (n *byteCount) Write(b []byte) (int, error) {
	*n += byteCount(len(b))
	return len(b), nil
}

// replay is what the next start would have to apply again: what came after the newest snapshot. It is measured by the time that it took
// this process, and so is the snapshot that would spare it.
type replay struct {
	mu    sync.Mutex
	last  Snapshot
	since time.Duration // for what came after it
	taken time.Duration // for the newest snapshot, or for restoring it
	at    time.Time     // when this process had it, zero for none
}

// applied counts the time that entries took.
func (p *replay) applied(took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.since += took
}

// cost returns how long a replay would take.
func (p *replay) cost() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.since
}

// saved notes that a snapshot is on disk. Spared is what the replay would have cost when its state was captured.
func (p *replay) saved(s Snapshot, spared, took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.Index < p.last.Index { // another one, which goes further, was received meanwhile
		return
	}
	p.last, p.since, p.taken, p.at = s, p.since-spared, took, time.Now()
}

// newest returns when the newest snapshot was there, how long it took, and what it holds.
func (p *replay) newest() (at time.Time, took time.Duration, s Snapshot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.at, p.taken, p.last
}

// exceeds tells whether a replay would take longer than least and so many snapshots.
func (p *replay) exceeds(snapshots int, least time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.since > max(least, time.Duration(snapshots)*p.taken)
}
