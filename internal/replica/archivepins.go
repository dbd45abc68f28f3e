package replica

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/archive"
)

// maxCandidates limits how many snapshot states are kept in memory while cleanup is blocked by a
// pin that is held for a long time.
const maxCandidates = 4

// maxPinStall is how long a pin holds while its owner waits for the receiver of a backup.
const maxPinStall = 5 * time.Minute

// archivePin protects the archived records of the state at an index.
type archivePin struct {
	index   uint64
	since   time.Time
	waiting time.Time      // when the owner began to wait for a write, or zero; guarded by pins.mu
	state   *archive.State // see pins.offer; guarded by pins.mu
}

func (p *archivePin) stalled() bool {
	return !p.waiting.IsZero() && time.Since(p.waiting) > maxPinStall
}

// pins tracks which states still read from the archive, which determines how far cleanup may
// proceed. A row that is obsolete at one log index is obsolete at all later indexes, so a pin is
// just an index.
type pins struct {
	mu   sync.Mutex
	held map[*archivePin]struct{}
	// horizon is the index of the last cleanup. Older states must not read the archive.
	horizon uint64
	// candidates are the states of snapshots that no cleanup has used yet, oldest first.
	candidates []archive.State
	// expired holds, for each of the two retained snapshots, the total size in bytes of the
	// archived records that had expired when the snapshot was taken.
	expired [2]uint64
	// restoredAt is the index of the last restored snapshot. What expired before it is not counted.
	restoredAt uint64
}

// hold pins the archived records of the state at index. It returns nil if cleanup has already
// passed that index.
func (p *pins) hold(index uint64) *archivePin {
	p.mu.Lock()
	defer p.mu.Unlock()
	if index < p.horizon {
		return nil
	}
	if p.held == nil {
		p.held = map[*archivePin]struct{}{}
	}
	held := &archivePin{index: index, since: time.Now()}
	p.held[held] = struct{}{}
	return held
}

// offer lets cleanup advance to a pin's own state. Otherwise a pin that is held for long would also
// keep what had expired between the previous snapshot and the pin.
func (p *pins) offer(held *archivePin, s archive.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	held.state = &s
}

func (p *pins) release(held *archivePin) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.held, held)
}

// setWaiting records when a pin's owner began to wait, or the zero time after the wait. It reports
// whether the pinned records are still there.
func (p *pins) setWaiting(held *archivePin, since time.Time) (intact bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	held.waiting = since
	return held.index >= p.horizon
}

// oldest returns the age of the oldest pin that holds back cleanup, or 0 if there is none.
func (p *pins) oldest() (age time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for held := range p.held {
		if !held.stalled() {
			age = max(age, time.Since(held.since))
		}
	}
	return age
}

// restored is like snapshotted, for a state that was loaded from a snapshot.
func (p *pins) restored(s *fsm.State) {
	p.snapshotted(s)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.restoredAt = s.Index()
}

// uncounted reports whether a snapshot may need records that expired before they could be counted.
func (p *pins) uncounted(snapshot uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return snapshot < p.restoredAt
}

// snapshotted records that an immutable state has been stored in a snapshot on disk.
func (p *pins) snapshotted(s *fsm.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.candidates); s.Index() < p.horizon || (n > 0 && s.Index() < p.candidates[n-1].Index) {
		return // a newer snapshot was stored while this one was being written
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
// candidate is eligible if its index is at or before every pin and the oldest snapshot. An offered
// state counts as a candidate. ok is false if no candidate is eligible.
func (p *pins) advance(oldestSnapshot uint64) (s archive.State, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	limit := oldestSnapshot
	for held := range p.held {
		if !held.stalled() {
			limit = min(limit, held.index)
		}
	}
	for len(p.candidates) > 0 && p.candidates[0].Index <= limit {
		s, ok = p.candidates[0], true
		p.horizon, p.candidates = s.Index, slices.Delete(p.candidates, 0, 1)
	}
	for held := range p.held {
		if held.state != nil && held.index == limit && limit > p.horizon {
			s, ok, p.horizon = *held.state, true, limit
		}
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

var errBackupStalled = fmt.Errorf("the backup's destination accepted no data for more than %v, "+
	"and messages that it needs have expired since; start a new backup", maxPinStall)

// pinnedWriter is the destination of a pinned state. If a write stalls, cleanup may pass the pin.
// That write then fails, so that the owner reads no more records.
type pinnedWriter struct {
	io.Writer
	pins *pins
	held *archivePin
}

// Write implements io.Writer.
func (w pinnedWriter) Write(b []byte) (int, error) {
	w.pins.setWaiting(w.held, time.Now())
	n, err := w.Writer.Write(b)
	if !w.pins.setWaiting(w.held, time.Time{}) {
		return n, errBackupStalled
	}
	return n, err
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
	held := s.pins.hold(meta.Index)
	if held == nil {
		return nil, nil, errors.Join(errSnapshotReplaced, content.Close())
	}
	return meta, pinnedContent{content, func() { s.pins.release(held) }}, nil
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
