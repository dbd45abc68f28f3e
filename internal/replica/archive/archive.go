// Package archive stores a node's finished inbox records in Pebble databases, its generations.
//
// The archive holds only committed records, and the state's [inbox.Extent] determines which of them
// are live. Rows can therefore be written before the state refers to them, and deleted after the
// state stops referring to them. No transaction has to span both the archive and the Raft log. See
// docs/internals/archive.md.
package archive

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/sys/inventory"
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
	// StallTimeout is how long one read, write or sync may take; 0 for no limit.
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

// pebbleStore implements [Store].
type pebbleStore struct {
	parent  string
	options Options
	fs      vfs.FS
	tracked *trackedFS // nil without Options.Files
	caches  caches

	// Every operation holds a read lock on the open mutex, and Close holds the write lock.
	open   sync.RWMutex
	closed bool

	writing   sync.Mutex // serializes writes, which may read the data that they replace
	metadata  atomic.Pointer[metadata]
	leftovers []string // guarded by the writing mutex

	reading     sync.RWMutex // a read lock keeps generations from leaving the list
	generations atomic.Pointer[[]*generation]
	lastNumber  atomic.Uint64
	cataloged   atomic.Bool          // whether the catalog has replaced the serial file
	quota       atomic.Pointer[Size] // nil until the cluster is known to allow generations

	// Only Clean and Compact use these fields.
	oldest            State // the state of the last cleanup
	compacted, warned time.Time

	compactionDue atomic.Bool
	sending       atomic.Int64 // the number of running transfers
	incoming      incoming

	buffers

	latency lookupLatency

	failOnce sync.Once
	failed   chan struct{}
	failure  error // set before the failed channel is closed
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
	s := &pebbleStore{parent: parent, options: o, fs: o.FS, failed: make(chan struct{})}
	s.oldest.Extent, s.incoming.active = inbox.NewExtent(), time.Now()
	if s.fs == nil {
		s.fs = vfs.Default
	}
	if o.Files != nil {
		s.tracked = &trackedFS{s.fs, s.fs.PathDir(s.path(databaseDir)), o.Files, o.MaxHeldFiles}
		s.fs = s.tracked
	}
	if o.StallTimeout > 0 {
		s.fs = &watchedFS{s.fs, o.StallTimeout, func(err error) { _ = s.fail(err) }}
	}
	s.metadata.Store(&metadata{})
	s.generations.Store(new([]*generation))
	if err := s.supervise(s.openExisting); err != nil {
		_ = s.Close() // the first error explains more
		return nil, fmt.Errorf("open the archive in %s: %w", parent, classify(err))
	}
	return s, nil
}

// exists reports whether anything was ever written.
func (s *pebbleStore) exists() bool { return s.cataloged.Load() || len(s.list()) > 0 }

func (s *pebbleStore) path(name string) string { return s.fs.PathJoin(s.parent, name) }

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
	s.removeLeftovers()
	return nil
}

func (s *pebbleStore) checkState(state State) error {
	m, dir := s.metadata.Load(), "the archive in "+s.parent
	switch {
	case m.belongsToAnother(state.Cluster):
		return corrupt("%s belongs to cluster %x, not to %x", dir, m.cluster, state.Cluster)
	case state.Extent.Bound() == 0:
		return nil
	case m.serial == 0:
		return corrupt("%s or %s is missing, but the snapshot refers to %d archived messages",
			s.path(catalogFile), serialFile, state.Extent.Len())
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
	_ = s.whileOpen(func() error { // a failure is reported through Options.Failed
		var unfiltered uint64
		for _, g := range s.list() {
			_ = s.whileHeld(g, g.maintain)
			if g.number == 0 {
				unfiltered = min(records, g.diskBytes.Load()/leastUnsealedBytes)
			}
		}
		s.caches.resize(unfiltered, len(s.list()))
		return nil
	})
}

func (g *generation) maintain() error {
	if g.lookups.invalidate(); g.seal == nil {
		g.diskBytes.Store(g.Metrics().DiskSpaceUsage())
	}
	return nil
}

func (s *pebbleStore) DiskBytes() (n uint64) {
	for _, g := range s.list() {
		n += g.diskBytes.Load()
	}
	return n
}

func (s *pebbleStore) Close() error {
	if s.Err() != nil {
		return nil
	}
	if err := s.supervise(s.close); s.Err() == nil {
		return err
	}
	return nil
}

func (s *pebbleStore) close() (err error) {
	s.incoming.mu.Lock()
	defer s.incoming.mu.Unlock()
	s.open.Lock()
	defer s.open.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	s.incoming.abandonFile()
	for _, g := range s.list() {
		err = errors.Join(err, g.close())
	}
	s.caches.close()
	return err
}

// whileOpen calls f if the store is usable, and keeps it open meanwhile. Calls must not be nested.
func (s *pebbleStore) whileOpen(f func() error) error {
	s.open.RLock()
	defer s.open.RUnlock()
	if err := s.usable(); err != nil {
		return err
	}
	return f()
}

// read calls f with the generations, for a short read. An error from f marks the store as failed.
func (s *pebbleStore) read(f func([]*generation) error) error {
	s.open.RLock()
	defer s.open.RUnlock()
	if err := s.usable(); err != nil && !s.salvaging() {
		return err
	}
	s.reading.RLock()
	defer s.reading.RUnlock()
	return s.fail(f(s.list()))
}

// change calls f while holding the writing mutex. An error from f marks the store as failed.
func (s *pebbleStore) change(f func() error) error {
	return s.whileOpen(func() error {
		s.writing.Lock()
		defer s.writing.Unlock()
		if err := s.Err(); err != nil {
			return err
		}
		return s.fail(s.supervise(f))
	})
}

func (s *pebbleStore) salvaging() bool {
	return !s.closed && s.options.Salvaging != nil && s.options.Salvaging()
}

func (s *pebbleStore) usable() error {
	if s.closed {
		return ErrClosed
	}
	return s.Err()
}
