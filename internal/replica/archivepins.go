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

// maxCandidates limits how many snapshot states are kept in memory while a long-held pin blocks
// cleanup.
const maxCandidates = 4

// pins tracks which states still read the archive, and so how far cleanup may proceed. A row that
// is obsolete at one log index is obsolete at all later ones, so a pin is just an index.
type pins struct {
	mu   sync.Mutex
	held map[uint64]int
	// horizon is the index of the last cleanup. Older states must not read the archive.
	horizon uint64
	// candidates are the states of snapshots that no cleanup has used yet, oldest first.
	candidates []archive.State
	// expired holds the total expired archive bytes as of each of the two retained snapshots.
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
	p.expired = [2]uint64{min(p.expired[1], expired), expired} // a restored state counts from 0
}

// advance moves the horizon to the newest candidate that is not later than any pin or the oldest
// snapshot, and returns that candidate. ok is false if there is none.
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

// keptForSnapshots returns the size of the expired records that only the retained snapshots still
// need.
func (p *pins) keptForSnapshots(view *fsm.State) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	expired := view.Inbox().ExpiredArchiveBytes()
	return expired - min(expired, p.expired[0])
}

var errSnapshotReplaced = errors.New("the snapshot was replaced by a newer one")

// pinnedSnapshots pins a snapshot while it is open, which covers sending it to a follower.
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
