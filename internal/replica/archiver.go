package replica

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/archive"
	"github.com/kvonce/kvonce/internal/faultpoint"
	"github.com/kvonce/kvonce/internal/progress"
)

const (
	// sliceRecords is the maximum number of archived records evicted from memory per acquisition of
	// the state lock, so that entries can be applied in between.
	sliceRecords = 1000
	// maxBacklogBytes is the size of the archiving backlog at which applying entries blocks.
	maxBacklogBytes = archive.BatchBytes * 3 / 2
)

// archiver moves finished messages from the machine's state to the node's archive, and deletes them
// there once they have expired. See docs/internals/archive.md.
type archiver struct {
	machine   *machine
	store     archive.Store
	snapshots raft.SnapshotStore
	threshold uint64 // records
	pins      pins

	due        chan struct{} // signaled when there may be enough to archive
	scrubDue   chan struct{}
	receiver   archiveReceiver
	unverified atomic.Bool // records were received since the last snapshot was installed
	scrubbed   atomic.Pointer[time.Time]
	// running is cancelled when archiving has stopped permanently.
	running context.Context
	stop    context.CancelFunc
	// inherited is the size of the backlog that came from an upgrade or a snapshot. It does not
	// count toward maxBacklogBytes. The machine's stateMu guards it.
	inherited uint64
}

// useArchive must be called before the machine restores a snapshot. Without a store, all messages
// stay in memory.
func (m *machine) useArchive(s Stores, threshold uint64) {
	if s.Archive == nil {
		return
	}
	a := &archiver{machine: m, store: s.Archive, snapshots: s.Snapshots, threshold: threshold,
		due: make(chan struct{}, 1), scrubDue: make(chan struct{}, 1)}
	a.running, a.stop = context.WithCancel(context.Background())
	m.archiver = a
	m.state.UseArchive(a.store)
}

// ArchiveState returns what the archive needs to know about a state.
func ArchiveState(s *fsm.State) archive.State {
	return archive.State{Cluster: s.Incarnation(), Index: s.Index(), Extent: s.Inbox().Extent()}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// observe is called with each published state, and wakes the archiver when there is enough to
// archive.
func (a *archiver) observe(s *fsm.State) {
	records, bytes := s.Inbox().Unarchived()
	if !s.Archives() || bytes < a.inherited {
		a.inherited = bytes
	}
	if s.ArchivableBytes() > 0 && (records >= a.threshold || bytes >= archive.BatchBytes) {
		signal(a.due)
	}
}

// prepare runs before a batch of entries is applied. It keeps memory bounded if the disk is slower
// than the log, and warms the cache.
func (a *archiver) prepare(logs []*raft.Log) {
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
		return
	}
	var keys []inbox.Key
	for _, l := range logs {
		if l.Type == raft.LogCommand {
			keys = append(keys, fsm.MessageKeys(l.Data)...)
		}
	}
	a.store.Prefetch(keys, a.machine.View().Inbox().Extent())
}

func (a *archiver) behind() bool {
	a.machine.stateMu.Lock()
	defer a.machine.stateMu.Unlock()
	return a.machine.state.ArchivableBytes() >= a.inherited+maxBacklogBytes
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

// archiveBacklog archives the finished messages of the current view. They fit in one batch, except
// after an upgrade.
func (a *archiver) archiveBacklog(ctx context.Context) error {
	view, restores := a.machine.viewAndRestores()
	if records, bytes := view.Inbox().Unarchived(); records < a.threshold && bytes < archive.BatchBytes {
		return nil // stale signal from before the last batch
	}
	cluster, rest := view.Incarnation(), view.Archivable()
	total := len(rest)
	done := progress.NewCounter(func(n uint64) { a.machine.log.Info("archiving finished messages", "done", n, "total", total) })
	for len(rest) > 0 && ctx.Err() == nil {
		var batch []*inbox.Record
		batch, rest = inbox.SplitBatch(rest, 2*archive.BatchRecords, 2*archive.BatchBytes)
		faultpoint.Hit(faultpoint.BeforeArchive)
		if err := a.store.Add(cluster, batch, inbox.BoundAfter(batch)); err != nil {
			return err
		}
		faultpoint.Hit(faultpoint.AfterArchive)
		if !a.markArchived(batch, restores) {
			return nil
		}
		done.Add(len(batch))
		clear(batch)
	}
	return nil
}

// markArchived records in the state that a batch is durably archived. It returns false if a
// snapshot has replaced the state that the batch was taken from.
func (a *archiver) markArchived(batch []*inbox.Record, restores uint64) bool {
	for len(batch) > 0 {
		var slice []*inbox.Record
		slice, batch = inbox.SplitBatch(batch, sliceRecords, archive.BatchBytes)
		if !a.markSlice(slice, restores, len(batch) == 0) {
			return false
		}
	}
	return true
}

func (a *archiver) markSlice(slice []*inbox.Record, restores uint64, last bool) bool {
	m := a.machine
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	if m.failed.Load() || m.restores.Load() != restores {
		return false
	}
	m.state.MarkArchived(slice)
	if last {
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

// archiveFailed stops the node. From now on nothing is applied, published or snapshotted: Raft
// counts an interrupted batch as applied, so the state may be incomplete.
func (m *machine) archiveFailed(err error) {
	m.abandoned.Store(true)
	m.archiver.stop()
	if !m.failed.Swap(true) && !errors.Is(err, archive.ErrClosed) && m.archiver.store.Err() == nil {
		m.fatal(err) // the store reports its own failures
	}
}

// ReadArchive calls read with a view whose archived messages stay readable until read returns. It
// uses the given view, or the current view if cleanup has already passed the given one. A failed
// archive read stops the node.
func (r *Replica) ReadArchive(view *fsm.State, read func(*fsm.State) error) error {
	a := r.machine.archiver
	if a == nil {
		return read(view)
	}
	for !a.pins.hold(view.Index()) {
		view = r.View()
	}
	defer a.pins.release(view.Index())
	err := inbox.CatchArchiveError(func() error { return read(view) })
	if _, failed := errors.AsType[*inbox.ArchiveError](err); failed {
		r.machine.archiveFailed(err)
		return fmt.Errorf("%w: %w", ErrShuttingDown, err)
	}
	return err
}

// ArchiveStats describes the archive of a node.
type ArchiveStats struct {
	// Records counts the live archived records, and Backlog the finished records still in memory.
	Records, Backlog uint64
	DiskBytes        uint64
	// Verified is when this process last completed a scrub, or zero.
	Verified time.Time
}

func (m *machine) archiveStats() (s ArchiveStats) {
	box := m.View().Inbox()
	s.Records = box.Extent().Len()
	s.Backlog, _ = box.Unarchived()
	if a := m.archiver; a != nil {
		s.DiskBytes = a.store.DiskBytes()
		if at := a.scrubbed.Load(); at != nil {
			s.Verified = *at
		}
	}
	return s
}
