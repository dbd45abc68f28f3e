package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

const (
	// sliceRecords is the number of archived records that are evicted from memory before the state
	// lock is released, so that log entries can be applied in between. See markSlice.
	sliceRecords = 1000
	// Records are much cheaper in the archive's buffer than in the state, so they move there in
	// small steps. The first step is larger, because a snapshot flushes whatever the buffer holds,
	// and the archive must not consist of tiny tables. These values divide the size of a batch.
	firstStepDivisor, stepDivisor = 8, 64
	// The tail starts only when the backlog is within these limits, because the backlog then moves to
	// the buffer under the state lock.
	handoverRecords, handoverBytes = 4 * sliceRecords, archive.BatchBytes / firstStepDivisor
	// maxBacklogBytes limits the size of the archiving backlog, buffer included. When the backlog
	// reaches this size, the node pauses applying entries.
	maxBacklogBytes = archive.BatchBytes * 3 / 2
)

// archiver moves finished messages from the machine's state to the node's archive, and deletes them
// from the archive once they have expired. See internal/replica/archive/DESIGN.md.
type archiver struct {
	machine   *machine
	store     archive.Store
	snapshots raft.SnapshotStore
	threshold uint64 // number of records in a batch on disk
	pins      pins
	sealTurn  func() int // see archive.Store.SetSealTurn

	due        chan struct{} // signaled when enough records may be ready to archive
	scrubDue   chan struct{}
	receiver   archiveReceiver
	unverified atomic.Bool // true if records were received since the last snapshot was installed
	scrubbed   atomic.Pointer[time.Time]
	// running is cancelled when archiving has stopped permanently.
	running context.Context
	stop    context.CancelFunc
	// inherited is the size of the backlog that came from an upgrade or a snapshot. It does not
	// count toward maxBacklogBytes. It is guarded by the machine's stateMu.
	inherited uint64
}

// useArchive sets up the machine's archiver. It must be called before the machine restores a
// snapshot. If s has no archive store, all messages stay in memory.
func (m *machine) useArchive(s Stores, threshold uint64) {
	if s.Archive == nil {
		return
	}
	a := &archiver{machine: m, store: s.Archive, snapshots: s.Snapshots, threshold: threshold,
		sealTurn: func() int { return 0 },
		due:      make(chan struct{}, 1), scrubDue: make(chan struct{}, 1)}
	a.running, a.stop = context.WithCancel(context.Background())
	m.archiver = a
	m.state.UseArchive(a.store)
}

// ArchiveState returns the properties of state s that the archive needs.
func ArchiveState(s *fsm.State) archive.State {
	return archive.State{Cluster: s.ClusterID(), Index: s.Index(), Extent: s.Inbox().Extent()}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// observe is called with each published state, and wakes the archiver when enough records are ready
// to archive or to flush.
func (a *archiver) observe(s *fsm.State) {
	_, bytes := s.Inbox().Unarchived()
	if !s.Archives() || bytes < a.inherited {
		a.inherited = bytes
	}
	if buffered := a.buffered(s); buffered.Records >= a.threshold || buffered.Bytes >= archive.BatchBytes || a.isDue(s) {
		signal(a.due)
	}
}

// isDue reports whether records should move to the buffer. It is false while the tail is in use.
func (a *archiver) isDue(s *fsm.State) bool {
	if s.ArchivableBytes() == 0 {
		return false
	}
	buffered, divisor := a.buffered(s).Records, uint64(stepDivisor)
	if buffered == 0 {
		divisor = firstStepDivisor
	}
	records, bytes := s.Inbox().Unarchived()
	return records >= max(1, a.threshold/divisor) || bytes >= archive.BatchBytes/divisor ||
		buffered+records >= a.threshold
}

func (a *archiver) buffered(s *fsm.State) archive.Size { return a.store.Buffered(s.Inbox().Extent()) }

// prepare runs before a batch of entries is applied. It blocks while archiving lags too far behind
// the log, which keeps memory use bounded. It also warms the archive's cache, and returns how
// long that took.
func (a *archiver) prepare(logs []*raft.Log) time.Duration {
	for a.running.Err() == nil {
		next := a.machine.nextPublish()
		if !a.behind() {
			break
		}
		select {
		case <-next:
		case <-a.running.Done():
		}
	}
	if !a.store.Cold() {
		return 0
	}
	began := time.Now()
	var keys []inbox.Key
	for _, l := range logs {
		if l.Type == raft.LogCommand {
			keys = append(keys, fsm.MessageKeys(l.Data)...)
		}
	}
	a.store.Prefetch(keys, a.machine.View().Inbox().Extent())
	return time.Since(began)
}

func (a *archiver) behind() bool {
	a.machine.stateMu.Lock()
	defer a.machine.stateMu.Unlock()
	s := a.machine.state
	return s.ArchivableBytes()+a.buffered(s).Bytes >= a.inherited+maxBacklogBytes
}

// archiveWhenDue archives until ctx is cancelled or the archive fails.
func (a *archiver) archiveWhenDue(ctx context.Context) {
	defer a.stop()
	for {
		select {
		case <-a.due:
		case <-ctx.Done():
			return
		}
		if err := a.archiveBacklog(ctx); err != nil {
			a.machine.archiveFailed(err)
			return
		}
	}
}

// archiveBacklog passes the finished messages in the current view to the archive's buffer. The
// messages fit in one batch, except after an upgrade. Later messages get there through the tail, which
// leaves only the flushes to the archiver.
func (a *archiver) archiveBacklog(ctx context.Context) error {
	view, restores := a.machine.viewAndRestores()
	if !a.isDue(view) {
		return a.flushIfFull()
	}
	cluster, bound, rest := view.ClusterID(), view.Inbox().Extent().Bound(), view.Archivable()
	total := len(rest)
	done := progress.NewCounter(func(n uint64) { a.machine.log.Info("archiving finished messages", "done", n, "total", total) })
	for len(rest) > 0 && ctx.Err() == nil {
		var batch []*inbox.Record
		batch, rest = inbox.SplitBatch(rest, 2*archive.BatchRecords, 2*archive.BatchBytes)
		if err := a.store.Buffer(cluster, bound, batch, a.threshold); err != nil {
			return err
		}
		if !a.markArchived(batch, restores) {
			return nil
		}
		bound = inbox.BoundAfter(batch)
		done.Add(len(batch))
		clear(batch)
	}
	a.startTail(restores)
	return nil
}

func (a *archiver) flushIfFull() error {
	if err := a.store.FlushIfFull(a.threshold); err != nil {
		return err
	}
	a.machine.wakeWaiters() // prepare may be waiting for this flush, or for one by a snapshot
	return nil
}

// startTail lets the state pass finished messages to the buffer itself, until the buffer rejects
// them. Only the archiver starts the tail, so the two never move records at the same time.
func (a *archiver) startTail(restores uint64) {
	m := a.machine
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	records, bytes := m.state.Inbox().Unarchived()
	if m.failed.Load() || m.restores.Load() != restores || records > handoverRecords || bytes > handoverBytes {
		return
	}
	cluster := m.state.ClusterID()
	m.state.StartTail(func(from uint64, batch []*inbox.Record) bool { return a.store.Append(cluster, from, batch) })
	m.publish()
}

// markArchived updates the state to show that the archive has a batch. It returns false if a
// snapshot has replaced the state that the batch was taken from.
func (a *archiver) markArchived(batch []*inbox.Record, restores uint64) bool {
	e := eviction{rest: batch, restores: restores, unarchived: math.MaxUint64}
	for len(e.rest) > 0 {
		if !a.markSlice(&e) {
			return false
		}
	}
	return true
}

// eviction is the progress of markArchived.
type eviction struct {
	rest       []*inbox.Record
	restores   uint64
	unarchived uint64 // the finished records in memory after the previous slice
}

// markSlice evicts more records than have finished since the previous slice. It takes turns with whole
// batches of entries, so slices of a fixed size would fall behind until prepare stalls the node.
func (a *archiver) markSlice(e *eviction) bool {
	m := a.machine
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	if m.failed.Load() || m.restores.Load() != e.restores {
		return false
	}
	records, _ := m.state.Inbox().Unarchived()
	finished := records - min(records, e.unarchived)
	var slice []*inbox.Record
	slice, e.rest = inbox.SplitBatch(e.rest, sliceRecords+2*finished, archive.BatchBytes)
	m.state.MarkArchived(slice)
	if e.unarchived, _ = m.state.Inbox().Unarchived(); len(e.rest) == 0 {
		m.publish()
	}
	return true
}

// viewAndRestores atomically returns the current view and the number of snapshots restored so far.
func (m *machine) viewAndRestores() (view *fsm.State, restores uint64) {
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	return m.View(), m.restores.Load()
}

// flushArchive makes a state's archived records durable, as its snapshot requires.
func (m *machine) flushArchive(s *fsm.State) error {
	if m.archiver == nil {
		return nil
	}
	if m.abandoned.Load() {
		return errAbandoned
	}
	err := m.archiver.store.Flush(s.Inbox().Extent())
	if err != nil && m.archiver.store.Err() != nil {
		m.archiveFailed(err)
	}
	return err
}

// archiveFailed stops the node. After this call, nothing is applied, published or snapshotted. The
// state may be incomplete, because Raft counts an interrupted batch as applied.
func (m *machine) archiveFailed(err error) {
	m.abandoned.Store(true)
	m.archiver.stop()
	if !m.failed.Swap(true) && !errors.Is(err, archive.ErrClosed) && m.archiver.store.Err() == nil {
		m.fatal(err) // Report only errors that the store has not already reported itself.
	}
}

// ReadArchive calls the read function with a view whose archived messages stay readable until that
// function returns. It uses the given view if possible, and the current view if cleanup has already
// advanced past the given view. A failed archive read stops the node.
func (r *Replica) ReadArchive(view *fsm.State, read func(*fsm.State) error) error {
	return r.CopyArchive(view, nil, func(view *fsm.State, _ io.Writer) error { return read(view) })
}

// CopyArchive is like ReadArchive, for a function that writes the view to w. The function must use
// the writer that it is given, and stop reading at the first error. This keeps a stalled
// destination from blocking cleanup.
func (r *Replica) CopyArchive(view *fsm.State, w io.Writer, write func(*fsm.State, io.Writer) error) error {
	a := r.machine.archiver
	if a == nil {
		return write(view, w)
	}
	view, held := a.pinView(view)
	defer a.pins.release(held)
	err := inbox.CatchArchiveError(func() error { return write(view, pinnedWriter{w, &a.pins, held}) })
	if _, failed := errors.AsType[*inbox.ArchiveError](err); failed {
		r.machine.archiveFailed(err)
		return fmt.Errorf("%w: %w", ErrShuttingDown, err)
	}
	return err
}

// pinView pins the given view, or the current one if cleanup has already advanced past it.
func (a *archiver) pinView(view *fsm.State) (*fsm.State, *archivePin) {
	for ; ; view = a.machine.View() {
		if held := a.pins.hold(view.Index()); held != nil {
			return view, held
		}
	}
}

// ArchiveStats describes the archive of a node.
type ArchiveStats struct {
	// Records is the number of live archived records. Backlog is the number of finished records
	// that are still in memory.
	Records, Backlog uint64
	DiskBytes        uint64
	// BufferBytes is how much the next snapshot will add to the archive.
	BufferBytes uint64
	// OldestPin is how long the oldest backup, transfer, scrub or read has held back cleanup.
	OldestPin time.Duration
	// Verified is the time at which this process last finished verifying the archive, or zero if it
	// never has.
	Verified time.Time
}

func (m *machine) archiveStats() (s ArchiveStats) {
	view := m.View()
	box := view.Inbox()
	s.Records = box.Extent().Len()
	s.Backlog, _ = box.Unarchived()
	if a := m.archiver; a != nil {
		buffered := a.buffered(view)
		live := min(buffered.Records, s.Records) // some may have expired
		s.Records, s.Backlog, s.BufferBytes = s.Records-live, s.Backlog+live, buffered.Bytes
		s.DiskBytes, s.OldestPin = a.store.DiskBytes(), a.pins.oldest()
		if at := a.scrubbed.Load(); at != nil {
			s.Verified = *at
		}
	}
	return s
}
