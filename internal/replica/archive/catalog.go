package archive

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

// catalog owns the generations. It opens and deletes them, serializes the writes to them, and keeps
// their list durable.
type catalog struct {
	options *Options
	disk    *disk
	health  *health
	caches  caches

	writing   sync.Mutex // serializes writes, which may read the data that they replace
	metadata  atomic.Pointer[metadata]
	leftovers []string // guarded by the writing mutex

	reading        sync.RWMutex // a read lock keeps generations from leaving the list
	generations    atomic.Pointer[[]*generation]
	lastNumber     atomic.Uint64
	hasCatalogFile atomic.Bool          // whether the catalog has replaced the serial file
	quota          atomic.Pointer[Size] // nil until the cluster is known to allow generations

	compactionDue atomic.Bool
}

func newCatalog(o *Options, d *disk, h *health) *catalog {
	c := &catalog{options: o, disk: d, health: h}
	c.metadata.Store(&metadata{})
	c.generations.Store(new([]*generation))
	return c
}

// exists reports whether anything was ever written.
func (c *catalog) exists() bool { return c.hasCatalogFile.Load() || len(c.list()) > 0 }

func (c *catalog) diskBytes() (n uint64) {
	for _, g := range c.list() {
		n += g.diskBytes.Load()
	}
	return n
}

// read calls f with the generations, for a short read. An error from f marks the store as failed.
func (c *catalog) read(f func([]*generation) error) error {
	c.health.open.RLock()
	defer c.health.open.RUnlock()
	if err := c.health.usable(); err != nil && !c.salvaging() {
		return err
	}
	c.reading.RLock()
	defer c.reading.RUnlock()
	return c.health.fail(f(c.list()))
}

func (c *catalog) salvaging() bool {
	return !c.health.closed && c.options.Salvaging != nil && c.options.Salvaging()
}

// change calls f while holding the writing mutex. An error from f marks the store as failed.
func (c *catalog) change(f func() error) error {
	return c.health.whileOpen(func() error {
		c.writing.Lock()
		defer c.writing.Unlock()
		if err := c.health.Err(); err != nil {
			return err
		}
		return c.health.fail(c.health.supervise(f))
	})
}

// rootFile returns the name of the file that records the last write.
func (c *catalog) rootFile() string {
	if c.hasCatalogFile.Load() {
		return catalogFile
	}
	return serialFile
}

// readCatalog returns an empty catalog if there is no archive yet. [Store.Check] then returns an
// error if the state needs one.
func (c *catalog) readCatalog() (*storedCatalog, error) {
	b, err := c.disk.readFile(c.disk.path(catalogFile))
	if errors.Is(err, fs.ErrNotExist) {
		serial, err := c.disk.readSerial()
		if errors.Is(err, fs.ErrNotExist) {
			return &storedCatalog{}, nil
		}
		return &storedCatalog{entries: []catalogEntry{{status: status{identity: serial}}}}, err
	} else if err != nil {
		return nil, err
	}
	stored, err := decodeCatalog(b)
	switch {
	case err != nil:
		return nil, corrupt("%s: %v", catalogFile, err)
	case stored.owner != c.options.Owner:
		return nil, corrupt("it belongs to another data directory")
	}
	c.hasCatalogFile.Store(true)
	return stored, nil
}

// openExisting opens the generations. It first removes the tables of an interrupted write, because
// they may have filled the disk.
func (c *catalog) openExisting(discardIncoming func(idle time.Duration)) error {
	if err := c.disk.RemoveAll(c.disk.path(stagingDir)); err != nil {
		return err
	}
	stored, err := c.readCatalog()
	if err != nil {
		return err
	}
	if err := c.findLeftovers(stored); err != nil {
		return err
	}
	full := c.disk.writeBudget() < databaseBytes*uint64(len(stored.entries)) // opening writes files
	if full && c.hasCatalogFile.Load() && !slices.ContainsFunc(stored.entries, c.disk.isMissing) {
		discardIncoming(0)
		c.removeLeftovers()
	}
	opened := c.options.reportProgress("opening the archive's generations", uint64(len(stored.entries)))
	for _, e := range stored.entries {
		g := c.newGeneration(e.number, e.status)
		c.generations.Store(new(append(c.list(), g)))
		m, err := c.openGeneration(g)
		if err != nil {
			return fmt.Errorf("%w (in %s)", err, g.dir)
		}
		if !c.hasCatalogFile.Load() {
			stored.metadata = *m
		}
		// A crash may have come between a write and the catalog.
		stored.serial, stored.cleaned = max(stored.serial, m.serial), max(stored.cleaned, m.cleaned)
		opened.Add(1)
	}
	c.metadata.Store(&stored.metadata)
	if c.exists() {
		c.disk.trackFile(c.disk.path(c.rootFile()))
	}
	return nil
}

func (d *disk) isMissing(e catalogEntry) bool {
	_, err := d.Stat(d.path(generationDir(e.number)))
	return err != nil
}

// findLeftovers notes what a crash has left outside the catalog. Unless the disk is full, it stays
// until [Store.Check] has shown that the catalog is neither lost nor outdated.
func (c *catalog) findLeftovers(stored *storedCatalog) error {
	names, err := c.disk.List(c.disk.parent)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		number, ok := parseGenerationDir(name)
		unlisted := ok && !slices.ContainsFunc(stored.entries, func(e catalogEntry) bool { return e.number == number })
		if unlisted && number > 0 {
			stored.lastNumber, c.leftovers = max(stored.lastNumber, number), append(c.leftovers, name)
		} else if c.hasCatalogFile.Load() && (unlisted || name == serialFile) {
			c.leftovers = append(c.leftovers, name)
		}
	}
	c.lastNumber.Store(stored.lastNumber)
	return err
}

func (c *catalog) removeLeftovers() {
	c.writing.Lock()
	defer c.writing.Unlock()
	for _, name := range c.leftovers {
		if err := c.disk.RemoveAll(c.disk.path(name)); err != nil {
			c.options.Log.Warn("cannot delete unused files of the archive", "error", err)
		}
	}
	c.leftovers = nil
}

// list returns the generations, roughly from the oldest to the newest. The slice never changes.
func (c *catalog) list() []*generation { return slices.Clip(*c.generations.Load()) }

// age orders the generations. Reads are correct in any order, but fastest in that of their rows.
func (g *generation) age() uint64 {
	switch {
	case g.seal != nil:
		return g.seal.last
	case g.number == 0:
		return 0
	}
	return endOfTime
}

func (c *catalog) catalogOf(m metadata, list []*generation) *storedCatalog {
	stored := &storedCatalog{metadata: m, lastNumber: c.lastNumber.Load()}
	for _, g := range list {
		stored.entries = append(stored.entries, catalogEntry{g.number, *g.status.Load()})
	}
	return stored
}

// saveCatalog needs the writing mutex.
func (c *catalog) saveCatalog(m metadata, list []*generation) error {
	if err := c.disk.replaceFile(c.disk.path(catalogFile), writeBytes(c.catalogOf(m, list).encode())); err != nil {
		return err
	}
	if c.hasCatalogFile.Swap(true) {
		return nil
	}
	return c.disk.RemoveAll(c.disk.path(serialFile))
}

// replaceGenerations atomically removes generations, adds one unless it is nil, and changes the
// metadata. It then deletes the removed generations.
func (c *catalog) replaceGenerations(removed []*generation, added *generation, change func(*metadata)) error {
	err := c.change(func() error {
		list := slices.DeleteFunc(slices.Clone(c.list()), func(g *generation) bool { return slices.Contains(removed, g) })
		if added != nil {
			list = append(list, added)
		}
		slices.SortStableFunc(list, func(a, b *generation) int { return cmp.Compare(a.age(), b.age()) })
		m := *c.metadata.Load()
		m.serial, m.owner = m.serial+1, c.options.Owner
		change(&m)
		if err := c.saveCatalog(m, list); err != nil {
			return err
		}
		c.metadata.Store(&m)
		c.reading.Lock()
		defer c.reading.Unlock()
		c.generations.Store(&list)
		return nil
	})
	if err != nil {
		if added != nil {
			c.release(added)
		}
		return err
	}
	faultpoint.Hit(faultpoint.AfterCatalog)
	for _, g := range removed {
		c.release(g)
	}
	c.compactionDue.Store(true)
	return c.health.Err()
}
