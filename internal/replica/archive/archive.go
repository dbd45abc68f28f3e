// Package archive stores a node's finished inbox records in Pebble databases, its generations.
//
// The archive holds only committed records, and the state's [inbox.Extent] determines which of them
// are live. Rows can therefore be written before the state refers to them, and deleted after the
// state stops referring to them. No transaction has to span both the archive and the Raft log. See
// internal/replica/archive/DESIGN.md.
package archive

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/sys/inventory"
	counting "github.com/kvonce/kvonce/internal/sys/progress"
)

// File and directory names within the parent directory.
const (
	databaseDir = "archive" // generation 0; the others have their number as a suffix
	catalogFile = "archive.catalog"
	incomingDir = "archive.incoming" // a generation that is being received
	serialFile  = "archive.serial"
	stagingDir  = "archive.staging" // SSTables awaiting ingestion
)

// ErrFailed is wrapped by the errors of a store whose disk has failed, stalled or filled up. Unlike
// corruption, this may be gone after a restart.
var ErrFailed = errors.New("the message archive failed")

// ErrClosed is returned by a store that was closed.
var ErrClosed = errors.New("the message archive is closed")

// Options configures a store. All fields are optional.
type Options struct {
	// Owner is the ID of the node's data directory. An archive from another member is rejected,
	// because it may lack records that had already expired by the time that member would have
	// archived or received them.
	Owner [16]byte
	// Failed is called with the first storage error or stall. The store is unusable afterwards.
	Failed func(error)
	// StallTimeout is how long one file operation may take; 0 for no limit.
	StallTimeout time.Duration
	// LogReserveBytes is the disk space that a large flush must leave free for the Raft log,
	// because the node exits if it cannot write its log.
	LogReserveBytes uint64
	// BatchRecords is the usual size of a flush, which determines the smallest generation.
	BatchRecords uint64
	// ChunkBytes is the target size of one transfer request.
	ChunkBytes   int
	MaxOpenFiles int
	Log          *slog.Logger
	FS           vfs.FS
	// Files is kept up to date with the archive's files. Tables are held open while it has fewer
	// than MaxHeldFiles.
	Files        *inventory.Files
	MaxHeldFiles int
	// Salvaging reports whether to attempt reads although the store has failed.
	Salvaging func() bool
}

func (o *Options) reportProgress(work string, total uint64) *counting.Counter {
	return counting.NewCounter(func(done uint64) { o.Log.Info(work, "done", done, "total", total) })
}

// pebbleStore implements [Store]. It keeps the write buffer, and connects the parts that
// internal/replica/archive/DESIGN.md lists.
type pebbleStore struct {
	options   *Options
	disk      *disk
	health    *health
	catalog   *catalog
	receiver  *receiver
	compactor *compactor

	buffers
	sending atomic.Int64 // the number of running transfers
	latency lookupLatency
}

// Open opens the archive in a parent directory. It creates no files until the first write. Call
// [Store.Check] before using the archive with a replicated state.
func Open(parent string, o Options) (Store, error) {
	s, err := openStore(parent, o)
	if err != nil {
		return nil, err // avoid returning a nil pointer in a non-nil interface
	}
	return s, nil
}

func openStore(parent string, o Options) (*pebbleStore, error) {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	h := &health{failed: make(chan struct{}), report: o.Failed}
	d := newDisk(parent, &o, func(err error) { _ = h.fail(err) })
	c := newCatalog(&o, d, h)
	s := &pebbleStore{options: &o, disk: d, health: h, catalog: c}
	s.receiver = &receiver{options: &o, disk: d, health: h, catalog: c, flush: s.Flush,
		incoming: incoming{active: time.Now()}}
	s.compactor = &compactor{options: &o, disk: d, health: h, catalog: c, flush: s.Flush,
		discardIncoming: s.receiver.discardIncoming, sending: &s.sending, oldest: State{Extent: inbox.NewExtent()}}
	if err := h.supervise(func() error { return c.openExisting(s.receiver.discardIncoming) }); err != nil {
		_ = s.Close() // the first error explains more
		return nil, fmt.Errorf("open the archive in %s: %w", parent, classify(err))
	}
	return s, nil
}

// State describes the parts of a replicated state that the archive needs to know.
type State struct {
	Cluster [16]byte
	// Index is the index of the last applied log entry.
	Index  uint64
	Extent inbox.Extent
}

func (s *pebbleStore) Check(state State) error {
	if err := s.checkState(state); err != nil {
		return err
	}
	s.catalog.removeLeftovers()
	return nil
}

func (s *pebbleStore) checkState(state State) error {
	m, dir := s.catalog.metadata.Load(), "the archive in "+s.disk.parent
	switch {
	case m.belongsToAnother(state.Cluster):
		return corrupt("%s belongs to cluster %x, not to %x", dir, m.cluster, state.Cluster)
	case state.Extent.Bound() == 0:
		return nil
	case m.serial == 0:
		return corrupt("%s or %s is missing, but the snapshot refers to %d archived messages",
			s.disk.path(catalogFile), serialFile, state.Extent.Len())
	case m.bound < state.Extent.Bound():
		return corrupt("%s is older than the snapshot: it ends at cluster time %d, not at %d", dir, m.bound, state.Extent.Bound())
	case m.cleaned > state.Index:
		return corrupt("%s is newer than the snapshot: it lacks what expired between log entries %d and %d",
			dir, state.Index, m.cleaned)
	}
	return nil
}

func (s *pebbleStore) Maintain(records uint64) {
	if s.Err() != nil { // Pebble may be blocked
		return
	}
	s.latency.update()
	_ = s.health.whileOpen(func() error { // a failure is reported through Options.Failed
		var unfiltered uint64
		for _, g := range s.catalog.list() {
			_ = s.catalog.whileHeld(g, func() error { return s.health.supervise(g.maintain) })
			if g.number == 0 {
				unfiltered = min(records, g.diskBytes.Load()/leastUnsealedBytes)
			}
		}
		s.catalog.caches.resize(unfiltered, len(s.catalog.list()))
		return nil
	})
}

func (g *generation) maintain() error {
	if g.lookups.invalidate(); g.seal == nil {
		g.diskBytes.Store(g.Metrics().DiskSpaceUsage())
	}
	return nil
}

func (s *pebbleStore) Clean(ctx context.Context, oldest State) error {
	return s.compactor.clean(ctx, oldest)
}

func (s *pebbleStore) Compact(ctx context.Context) error { return s.compactor.compact(ctx) }

func (s *pebbleStore) SetSealTurn(turn int) { s.compactor.sealTurn.Store(int64(turn)) }

func (s *pebbleStore) DiskBytes() uint64 { return s.catalog.diskBytes() }

func (s *pebbleStore) Err() error { return s.health.Err() }

func (s *pebbleStore) Close() error {
	if s.Err() != nil {
		return nil
	}
	if err := s.health.supervise(s.close); s.Err() == nil {
		return err
	}
	return nil
}

func (s *pebbleStore) close() (err error) {
	s.receiver.incoming.mu.Lock()
	defer s.receiver.incoming.mu.Unlock()
	s.health.open.Lock()
	defer s.health.open.Unlock()
	if s.health.closed {
		return nil
	}
	s.health.closed = true
	s.receiver.incoming.abandonFile()
	for _, g := range s.catalog.list() {
		err = errors.Join(err, g.close())
	}
	s.catalog.caches.close()
	return err
}
