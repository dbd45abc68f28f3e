package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	databaseFormat = pebble.FormatTableFormatV6 // the first format with checksums on table footers
	tableBytes     = 4 << 20

	backgroundRetryDelay = time.Second
)

type openMode int

const (
	openReadOnly openMode = iota
	openWritable
	openNew
)

// database is a Pebble database whose rows can be replaced while it is read.
type database struct {
	*pebble.DB
	options *pebble.Options
	// replacing keeps readers from starting during a replacement. Pebble removes the old rows
	// before it makes the new ones visible, so such a reader would see neither.
	replacing sync.RWMutex
}

func (c *catalog) openDatabase(g *generation, mode openMode) (*database, error) {
	o := c.pebbleOptions(mode)
	switch g.stage() {
	case stageOpen: // few lookups pass its filter, so more sublevels cost little and save compactions
		o.L0CompactionThreshold, o.L0StopWritesThreshold, o.LBaseMaxBytes = 20, 100, 64<<20
	case stageReceived, stageSealed:
		o.DisableAutomaticCompactions, o.DisableTableStats = true, true
		if mode == openReadOnly {
			o.FS = sealedFS{c.disk.FS}
		}
	}
	if g.stage() < stageReceived && mode != openReadOnly {
		o.FS = guardedFS{c.disk.FS, c.health}
	}
	c.caches.attach(o, c.options.MaxOpenFiles)
	db, err := openPebble(g.dir, o)
	if err != nil {
		return nil, err
	}
	return &database{DB: db, options: o}, nil
}

// openPebble returns an error where Pebble panics because it cannot sync the directory.
func openPebble(dir string, o *pebble.Options) (_ *pebble.DB, err error) {
	defer func() {
		if v := recover(); v != nil {
			if err, _ = v.(error); !isSystemError(err) {
				panic(v)
			}
		}
	}()
	return pebble.Open(dir, o)
}

// sealedFS saves the seven file descriptors with which Pebble would lock and sync a database. A sealed
// generation needs neither, because nothing writes to it.
type sealedFS struct{ vfs.FS }

func (sealedFS) OpenDir(string) (vfs.File, error) { return vfs.NewMem().OpenDir("") }

func (sealedFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }

// checkTablesVisible detects a manifest that has lost the record with Pebble's last sequence number.
// Pebble then silently hides all keys except fully compacted ones, which may include the serial.
// The database must have no writers or snapshots.
func (db *database) checkTablesVisible() error {
	snapshot := db.NewSnapshot() // Pebble reports its sequence number only through a snapshot.
	next := db.Metrics().Snapshots.EarliestSeqNum
	levels, err := db.SSTables()
	if err = errors.Join(err, snapshot.Close()); err != nil {
		return err
	}
	for _, table := range slices.Concat(levels...) {
		if table.LargestSeqNum >= next {
			return corrupt("its manifest is truncated or corrupt, and would hide the content of %s", fileOf(&table))
		}
	}
	return nil
}

// replace atomically replaces all keys in a range of rows with the given tables.
func (db *database) replace(span pebble.KeyRange, tables []string) error {
	if len(tables) == 0 {
		return db.Excise(context.Background(), span)
	}
	db.replacing.Lock()
	defer db.replacing.Unlock()
	_, err := db.IngestAndExcise(context.Background(), tables, nil, nil, span)
	return err
}

func (db *database) getRow(key []byte) ([]byte, io.Closer, error) {
	db.replacing.RLock()
	defer db.replacing.RUnlock()
	return db.Get(key)
}

func (db *database) iterateRows(from, to []byte) (*pebble.Iterator, error) {
	db.replacing.RLock()
	defer db.replacing.RUnlock()
	return db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
}

func (c *catalog) pebbleOptions(mode openMode) *pebble.Options {
	o := &pebble.Options{
		FS: c.disk.FS, Comparer: comparer, Logger: pebbleLogger{c.options.Log, c.health},
		FormatMajorVersion: databaseFormat,
		ReadOnly:           mode == openReadOnly, ErrorIfNotExists: mode != openNew,
		// No WAL is needed, because all data is ingested as tables.
		DisableWAL: true, MemTableSize: memTableBytes,
		LBaseMaxBytes: 16 << 20,
		// By default, the current and the previous manifest each grow to 128 MiB.
		MaxManifestFileSize: 4 << 20,
		EventListener: &pebble.EventListener{
			BackgroundError: c.health.backgroundError,
			DataCorruption: func(info pebble.DataCorruptionInfo) {
				c.health.failRead(fmt.Errorf("%s: %w", info.Path, info.Details))
			},
		},
	}
	o.Experimental.ReadSamplingMultiplier = -1
	// The default threshold triples the CPU cost of writes during expiry.
	o.Experimental.TombstoneDenseCompactionThreshold = -1
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		o.TargetFileSizes[i] = tableBytes
	}
	o.EnsureDefaults()
	return o
}

// backgroundError marks the store as failed and then sleeps. Pebble retries immediately and
// indefinitely, so without the delay Pebble would keep the CPUs busy until the process exits.
func (h *health) backgroundError(err error) {
	_ = h.fail(err)
	time.Sleep(backgroundRetryDelay)
}

// pebbleLogger implements pebble.Logger.
type pebbleLogger struct {
	log    *slog.Logger
	health *health
}

func (l pebbleLogger) Infof(format string, args ...any) {
	l.log.Debug("message archive: " + fmt.Sprintf(format, args...))
}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.log.Warn("message archive: " + fmt.Sprintf(format, args...))
}

// Fatalf marks the store as failed and blocks forever. It must not return, because Pebble calls it
// when the state on disk is unknown.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	fatal := &fatalError{text: fmt.Sprintf(format, args...)}
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			fatal.cause = err
		}
	}
	_ = l.health.fail(fatal)
	select {}
}

// fatalError keeps the cause of a fatal error, which Pebble passes only as a formatting argument.
type fatalError struct {
	text  string
	cause error
}

func (e *fatalError) Error() string { return e.text }

// Unwrap returns the cause.
func (e *fatalError) Unwrap() error { return e.cause }
