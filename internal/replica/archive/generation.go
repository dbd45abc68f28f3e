package archive

import (
	"errors"
	"io/fs"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/replica/archive/filter"
)

// stage is a generation's place in its life cycle. The values are stored.
type stage byte

const (
	stageClosed   stage = iota // only cleanup changes it, except for generation 0 without a catalog
	stageOpen                  // new rows are added to it
	stageReceived              // sealed by another node, and not yet verified by this one
	stageSealed                // immutable
)

// status is the catalog's entry for a generation.
type status struct {
	stage stage
	// identity is the serial of the last write, or the checksum of the seal if there is one.
	identity uint64
	// size counts the added rows, including deleted ones. It is unknown for generation 0.
	size Size
	// capacity is the number of records, and since is the cluster time, that determine when an open
	// generation closes.
	capacity, since uint64
}

// generation is one database of the archive.
type generation struct {
	*database
	number uint64
	dir    string
	seal   *seal // nil if cleanup may change the database
	status atomic.Pointer[status]

	filter atomic.Pointer[filter.Filter] // nil for generation 0, which relies on Pebble's filters
	adding sync.RWMutex                  // guards the filter's bits if there is no seal

	repairing sync.Mutex // serializes repairs of the filter

	lookups   lookupCache
	stripped  markers       // guarded by the catalog's writing mutex
	hidden    atomic.Uint64 // see metadata
	diskBytes atomic.Uint64
	// leastRebuiltBytes is what a failed rebuild has shown about its size. Only Compact uses it.
	leastRebuiltBytes uint64
	// sealableSince is when Compact, its only user, first found the generation ready for sealing.
	sealableSince time.Time

	// holders counts the catalog and each scrub or transfer. The last one deletes the generation.
	holders atomic.Int64
	closing sync.Once
}

func generationDir(number uint64) string {
	if number == 0 {
		return databaseDir
	}
	return databaseDir + "." + strconv.FormatUint(number, 10)
}

func parseGenerationDir(name string) (number uint64, ok bool) {
	number, _ = strconv.ParseUint(strings.TrimPrefix(name, databaseDir+"."), 10, 64)
	return number, name == generationDir(number)
}

// newGeneration returns a generation whose database is not open yet.
func (c *catalog) newGeneration(number uint64, st status) *generation {
	g := &generation{number: number, dir: c.disk.path(generationDir(number)), stripped: markers{}}
	g.status.Store(&st)
	g.holders.Store(1)
	return g
}

func (g *generation) stage() stage { return g.status.Load().stage }

// awaitsSealing reports whether the generation is closed, and is sealed as soon as space allows.
func (g *generation) awaitsSealing() bool { return g.stage() == stageClosed && g.number > 0 }

// update changes the status. For a generation in the catalog, it needs the catalog's writing mutex.
func (g *generation) update(change func(*status)) {
	st := *g.status.Load()
	change(&st)
	g.status.Store(&st)
}

// leastUnsealedBytes is the disk space of a small record in generation 0.
const leastUnsealedBytes = 48

// size returns an estimate of the generation's content.
func (g *generation) size() Size {
	if g.number == 0 {
		return Size{g.diskBytes.Load() / leastUnsealedBytes, g.diskBytes.Load()}
	}
	return g.status.Load().size
}

// openGeneration opens an existing generation, and returns the metadata of its last write.
func (c *catalog) openGeneration(g *generation) (*metadata, error) {
	if _, err := c.disk.Stat(g.dir); errors.Is(err, fs.ErrNotExist) {
		return nil, corrupt("its directory is missing")
	}
	c.disk.trackDir(g.dir)
	if g.stage() >= stageReceived {
		return &metadata{}, classifyValidation(c.openSealed(g))
	}
	m, err := c.validate(g)
	if err != nil {
		return nil, classifyValidation(err)
	}
	if g.database, err = c.openDatabase(g, openWritable); err != nil {
		return nil, err
	}
	g.hidden.Store(m.hidden)
	g.diskBytes.Store(g.Metrics().DiskSpaceUsage())
	if g.number > 0 && g.filter.Load() == nil {
		f, err := g.filterOfIndex(max(g.size().Records, g.status.Load().capacity))
		g.filter.Store(f)
		return m, err
	}
	return m, nil
}

// validate loads and checks the metadata in read-only mode. Pebble treats corruption at the end of
// the manifest as an interrupted write, so opening the database for writing would delete the tables
// that the corrupt part refers to.
func (c *catalog) validate(g *generation) (*metadata, error) {
	db, err := c.openDatabase(g, openReadOnly)
	if err != nil {
		return nil, err
	}
	m, err := readMetadata(db.DB)
	if err == nil {
		g.stripped, err = readMarkers(db.DB)
	}
	if err = errors.Join(err, db.checkTablesVisible(), db.Close()); err != nil {
		return nil, err
	}
	if m.serial > 0 && m.owner != c.options.Owner {
		return nil, corrupt("it belongs to another data directory")
	}
	if serial := g.status.Load().identity; m.serial < serial {
		return nil, corrupt("it ends at write %d, but %s records write %d, so it is outdated or truncated",
			m.serial, c.rootFile(), serial)
	}
	return m, nil
}

func (g *generation) close() (err error) {
	g.closing.Do(func() {
		if g.database != nil {
			g.lookups.invalidate()
			err = g.Close()
		}
	})
	return err
}

// whileHeld calls f and keeps the generation readable meanwhile. It does nothing if the generation
// has already been deleted.
func (c *catalog) whileHeld(g *generation, f func() error) error {
	for n := g.holders.Load(); n > 0; n = g.holders.Load() {
		if g.holders.CompareAndSwap(n, n+1) {
			defer c.release(g)
			return f()
		}
	}
	return nil
}

// release deletes a generation that the catalog does not list, unless it has other holders. A failed
// store keeps it, because the stored catalog is unknown and Pebble may be blocked.
func (c *catalog) release(g *generation) {
	if g.holders.Add(-1) == 0 && c.health.Err() == nil {
		_ = c.health.fail(c.health.supervise(func() error { return errors.Join(g.close(), c.disk.RemoveAll(g.dir)) }))
	}
}
