package archive

import (
	"context"
	"fmt"
	"io"
	"math"
	"runtime"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
)

const (
	// The cache must hold the Bloom filters and block indexes of the message index. Otherwise every
	// new message causes disk reads.
	cacheBytesPer10Records = 25
	minCacheBytes          = 64 << 20
	maxCacheBytes          = min(64<<30, math.MaxInt/2)
	// Pebble splits the cache into 4 shards per CPU, and a table's Bloom filter must fit into one
	// shard.
	minCacheBytesPerCPU = 4 << 20
	tableBytes          = 4 << 20

	minOpenFiles         = 256
	backgroundRetryDelay = time.Second
)

type openMode int

const (
	openReadOnly openMode = iota
	openWritable
	openNew
)

// database is a Pebble database with a resizable cache.
type database struct {
	*pebble.DB
	options *pebble.Options
	// replacing keeps readers from starting during a replacement. Pebble removes the old rows
	// before it makes the new ones visible, so such a reader would see neither.
	replacing sync.RWMutex

	mu         sync.Mutex
	cacheBytes uint64
	unreserve  func()
}

func (s *pebbleStore) openDatabase(mode openMode) (*database, error) {
	db := &database{options: s.pebbleOptions(mode), unreserve: func() {}}
	db.sizeCache(0)
	var err error
	if db.DB, err = pebble.Open(s.path(databaseDir), db.options); err != nil {
		db.options.Cache.Unref()
		return nil, err
	}
	return db, nil
}

func (db *database) close() error {
	defer db.options.Cache.Unref()
	return db.Close()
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

// sizeCache sets the effective cache size for the given number of records. Pebble cannot resize a
// cache, so sizeCache reserves the part that is not needed.
func (db *database) sizeCache(records uint64) {
	db.mu.Lock()
	defer db.mu.Unlock()
	minSize := max(minCacheBytes, uint64(runtime.GOMAXPROCS(0))*minCacheBytesPerCPU)
	size := min(max(minSize, records/10*cacheBytesPer10Records>>20<<20), maxCacheBytes)
	if size != db.cacheBytes {
		db.unreserve()
		db.cacheBytes, db.unreserve = size, db.options.Cache.Reserve(int(maxCacheBytes-size))
	}
}

func (s *pebbleStore) pebbleOptions(mode openMode) *pebble.Options {
	o := &pebble.Options{
		FS: s.fs, Comparer: comparer, Cache: pebble.NewCache(maxCacheBytes), Logger: pebbleLogger{s},
		FormatMajorVersion: pebble.FormatTableFormatV6, // the first format with checksums on table footers
		ReadOnly:           mode == openReadOnly, ErrorIfNotExists: mode != openNew,
		MaxOpenFiles: max(s.options.MaxOpenFiles, minOpenFiles),
		// No WAL is needed, because all data is ingested as tables.
		DisableWAL: true, MemTableSize: 256 << 10,
		LBaseMaxBytes: 16 << 20,
		// By default, the current and the previous manifest each grow to 128 MiB.
		MaxManifestFileSize: 4 << 20,
		EventListener: &pebble.EventListener{
			BackgroundError: s.backgroundError,
			DataCorruption:  func(info pebble.DataCorruptionInfo) { _ = s.fail(fmt.Errorf("%s: %w", info.Path, info.Details)) },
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
func (s *pebbleStore) backgroundError(err error) {
	_ = s.fail(err)
	time.Sleep(backgroundRetryDelay)
}

// pebbleLogger implements pebble.Logger.
type pebbleLogger struct{ store *pebbleStore }

func (l pebbleLogger) Infof(format string, args ...any) {
	l.store.options.Log.Debug("message archive: " + fmt.Sprintf(format, args...))
}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.store.options.Log.Warn("message archive: " + fmt.Sprintf(format, args...))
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
	_ = l.store.fail(fatal)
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
