package replica

import (
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/archive"
)

// maxCandidates limits how many snapshot states are kept in memory while cleanup is blocked by a
// pin that is held for a long time.
const maxCandidates = 4

// pins tracks which states still read from the archive, which determines how far cleanup may
// proceed. A row that is obsolete at one log index is obsolete at all later indexes, so a pin is
// just an index.
type pins struct {
	mu   sync.Mutex
	held map[uint64]int
	// horizon is the index of the last cleanup. Older states must not read the archive.
	horizon uint64
	// candidates are the states of snapshots that no cleanup has used yet, oldest first.
	candidates []archive.State
	// expired holds, for each of the two retained snapshots, the total size in bytes of the
	// archived records that had expired when the snapshot was taken.
	expired [2]uint64
}

// hold pins the archived records of the state at index. It returns false if cleanup has already
// passed that index.
func (p *pins) hold(index uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if index < p.horizon {
		return false
	}
	if p.held == nil {
		p.held = map[uint64]int{}
	}
	p.held[index]++
	return true
}

func (p *pins) release(index uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held[index]--; p.held[index] == 0 {
		delete(p.held, index)
	}
}

// snapshotted records that an immutable state has been stored in a snapshot on disk.
func (p *pins) snapshotted(s *fsm.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.candidates); s.Index() < p.horizon || n > 0 && s.Index() < p.candidates[n-1].Index {
		return // a newer snapshot was installed while this one was being written
	}
	if len(p.candidates) == maxCandidates {
		p.candidates = slices.Delete(p.candidates, 1, 2)
	}
	p.candidates = append(p.candidates, ArchiveState(s))
	expired := s.Inbox().ExpiredArchiveBytes()
	// The counter restarts at 0 when a state is restored from a snapshot.
	p.expired = [2]uint64{min(p.expired[1], expired), expired}
}

// advance moves the horizon to the newest eligible candidate and returns that candidate. A
// candidate is eligible if its index is at or before every pin and the oldest snapshot. ok is false
// if no candidate is eligible.
func (p *pins) advance(oldestSnapshot uint64) (s archive.State, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	limit := oldestSnapshot
	for index := range p.held {
		limit = min(limit, index)
	}
	for len(p.candidates) > 0 && p.candidates[0].Index <= limit {
		s, ok = p.candidates[0], true
		p.horizon, p.candidates = s.Index, slices.Delete(p.candidates, 0, 1)
	}
	return s, ok
}

func (p *pins) waiting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.candidates) > 0
}

// keptForSnapshots returns the size of the expired records that are kept only because the retained
// snapshots need them.
func (p *pins) keptForSnapshots(view *fsm.State) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	expired := view.Inbox().ExpiredArchiveBytes()
	return expired - min(expired, p.expired[0])
}

var errSnapshotReplaced = errors.New("the snapshot was replaced by a newer one")

// pinnedSnapshots pins a snapshot's archived records while the snapshot is open, including while it
// is being sent to a follower.
type pinnedSnapshots struct {
	raft.SnapshotStore
	pins *pins
}

// Open implements raft.SnapshotStore.
func (s pinnedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	index := meta.Index
	if !s.pins.hold(index) {
		return nil, nil, errors.Join(errSnapshotReplaced, content.Close())
	}
	return meta, pinnedContent{content, sync.OnceFunc(func() { s.pins.release(index) })}, nil
}

type pinnedContent struct {
	io.ReadCloser
	release func()
}

// Close implements io.Closer.
func (c pinnedContent) Close() error {
	c.release()
	return c.ReadCloser.Close()
}
