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

// catalog decides which generations the archive consists of. A generation is one Pebble database,
// in its own directory, with the records of one period.
//
// Several directories cannot be created and deleted atomically, so one file lists the generations
// that count. A generation is durable before that file lists it, and is deleted only after the file
// has dropped it. After a crash, an unlisted directory is therefore garbage, and a missing one is
// corruption.
//
// An archive that has only ever had generation 0 has no such list. Its serial file holds only the
// number of its last write.
type catalog struct {
	options *Options
	disk    *disk
	health  *health
	caches  caches

	// writing serializes writes, because a write may read the data that it replaces.
	writing sync.Mutex
	// metadata describes the last write. It is never nil, and is replaced instead of modified.
	metadata atomic.Pointer[metadata]
	// leftovers names the unlisted files and directories that startup has found, until they are
	// deleted. The writing mutex guards it.
	leftovers []string

	// reading is read-locked during a short read, so that no generation leaves the list meanwhile.
	reading sync.RWMutex
	// generations is never nil, and is replaced instead of modified.
	generations atomic.Pointer[[]*generation]
	// lastNumber is the highest number that a generation has had. Numbers are not reused.
	lastNumber atomic.Uint64
	// hasCatalogFile reports that the catalog file has replaced the serial file, which is
	// permanent.
	hasCatalogFile atomic.Bool
	// quota is the inbox's quota, from which a generation's size is derived. It is nil until the
	// cluster's feature level is known to allow more than generation 0.
	quota atomic.Pointer[Size]

	// compactionDue tells the compactor that a change may have given it work.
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
	err := f(c.list())
	return c.health.fail(err)
}

// salvaging reports whether to attempt reads although the store has failed, so that a halted node
// can still provide the records that are intact.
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
		err := c.health.supervise(f) // It returns even if f hangs on a stalled disk.
		return c.health.fail(err)
	})
}

// rootFile returns the name of the file that records the last write.
func (c *catalog) rootFile() string {
	if c.hasCatalogFile.Load() {
		return catalogFile
	}
	return serialFile
}

// readCatalog reads the catalog file, or the serial file if there is none.
func (c *catalog) readCatalog() (*storedCatalog, error) {
	encoded, err := c.disk.readFile(c.disk.path(catalogFile))
	if errors.Is(err, fs.ErrNotExist) {
		return c.readSerialAsCatalog()
	}
	if err != nil {
		return nil, err
	}
	stored, err := decodeCatalog(encoded)
	if err != nil {
		return nil, corrupt("%s: %v", catalogFile, err)
	}
	if stored.owner != c.options.Owner {
		return nil, corrupt("it belongs to another data directory")
	}
	c.hasCatalogFile.Store(true)
	return stored, nil
}

// readSerialAsCatalog returns a catalog that lists only generation 0. The catalog is empty if there
// is no archive yet. [Store.Check] then returns an error if the state needs one.
func (c *catalog) readSerialAsCatalog() (*storedCatalog, error) {
	serial, err := c.disk.readSerial()
	if errors.Is(err, fs.ErrNotExist) {
		return &storedCatalog{}, nil
	}
	if err != nil {
		return nil, err
	}
	generationZero := catalogEntry{number: 0, status: status{identity: serial}}
	return &storedCatalog{entries: []catalogEntry{generationZero}}, nil
}

// openExisting loads the catalog at startup. It first removes the tables of an interrupted write,
// because they may have filled the disk. If the disk is still full, it calls discardIncoming to
// delete a partly received generation that has been idle for at least the given time.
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
	if c.lacksSpaceToOpen(stored) && c.looksCurrent(stored) {
		discardIncoming(0)
		c.removeLeftovers()
	}
	if err := c.openListed(stored); err != nil {
		return err
	}
	c.metadata.Store(&stored.metadata)
	if c.exists() {
		c.disk.trackFile(c.disk.path(c.rootFile()))
	}
	return nil
}

// lacksSpaceToOpen reports whether the disk is too full for the files that Pebble writes when it
// opens the generations.
func (c *catalog) lacksSpaceToOpen(stored *storedCatalog) bool {
	needed := databaseBytes * uint64(len(stored.entries))
	return c.disk.writeBudget() < needed
}

// looksCurrent reports whether the catalog file and all of its generations exist. Otherwise the
// file may be lost or outdated, and an unlisted directory may hold the only copy of some records.
func (c *catalog) looksCurrent(stored *storedCatalog) bool {
	return c.hasCatalogFile.Load() && !slices.ContainsFunc(stored.entries, c.disk.isMissing)
}

func (d *disk) isMissing(e catalogEntry) bool {
	_, err := d.Stat(d.path(generationDir(e.number)))
	return err != nil
}

// openListed opens the generations that stored lists, and brings its metadata up to date.
func (c *catalog) openListed(stored *storedCatalog) error {
	opened := c.options.reportProgress("opening the archive's generations", uint64(len(stored.entries)))
	for _, e := range stored.entries {
		g := c.newGeneration(e.number, e.status)
		list := append(c.list(), g)
		c.generations.Store(&list)
		lastWrite, err := c.openGeneration(g)
		if err != nil {
			return fmt.Errorf("%w (in %s)", err, g.dir)
		}
		if !c.hasCatalogFile.Load() { // The serial file has no metadata.
			stored.metadata = *lastWrite
		}
		// A write reaches its generation before the catalog file, and a crash may come in between.
		stored.serial = max(stored.serial, lastWrite.serial)
		stored.cleaned = max(stored.cleaned, lastWrite.cleaned)
		opened.Add(1)
	}
	return nil
}

// findLeftovers notes what a crash has left outside the catalog. Unless the disk is full, it stays
// until [Store.Check] has shown that the catalog is neither lost nor outdated.
func (c *catalog) findLeftovers(stored *storedCatalog) error {
	names, err := c.disk.List(c.disk.parent)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		number, isGeneration := parseGenerationDir(name)
		isUnlisted := isGeneration && !stored.lists(number)
		switch {
		case isUnlisted && number > 0:
			c.leftovers = append(c.leftovers, name)
			stored.lastNumber = max(stored.lastNumber, number) // A new generation needs another directory.
		case isUnlisted || name == serialFile:
			// Generation 0 and the serial file are obsolete only once a catalog file has replaced
			// them.
			if c.hasCatalogFile.Load() {
				c.leftovers = append(c.leftovers, name)
			}
		}
	}
	c.lastNumber.Store(stored.lastNumber)
	return err
}

func (c *storedCatalog) lists(number uint64) bool {
	return slices.ContainsFunc(c.entries, func(e catalogEntry) bool { return e.number == number })
}

// removeLeftovers only logs a failure, because the next startup finds the same files again.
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

// age returns a cluster time by which generations sort from the oldest to the newest. Reads are
// correct in any order, but fastest in that of the rows.
func (g *generation) age() uint64 {
	switch {
	case g.seal != nil: // It is immutable, so its last row is known.
		return g.seal.last
	case g.number == 0: // It was written before all others.
		return 0
	}
	return endOfTime
}

// catalogOf returns the content of the catalog file for the given metadata and generations.
func (c *catalog) catalogOf(m metadata, list []*generation) *storedCatalog {
	stored := &storedCatalog{metadata: m, lastNumber: c.lastNumber.Load()}
	for _, g := range list {
		stored.entries = append(stored.entries, catalogEntry{g.number, *g.status.Load()})
	}
	return stored
}

// saveCatalog atomically replaces the catalog file. The caller must hold the writing mutex.
func (c *catalog) saveCatalog(m metadata, list []*generation) error {
	encoded := c.catalogOf(m, list).encode()
	if err := c.disk.replaceFile(c.disk.path(catalogFile), writeBytes(encoded)); err != nil {
		return err
	}
	hadCatalogFile := c.hasCatalogFile.Swap(true)
	if hadCatalogFile {
		return nil
	}
	return c.disk.RemoveAll(c.disk.path(serialFile))
}

// replaceGenerations atomically removes generations, adds one unless it is nil, and updates the
// metadata. It then deletes the removed generations.
func (c *catalog) replaceGenerations(removed []*generation, added *generation, update func(*metadata)) error {
	err := c.change(func() error { return c.commitList(c.listAfter(removed, added), update) })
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
	return c.health.Err() // A deletion may have failed.
}

// listAfter returns a sorted copy of the list, without removed, and with added unless it is nil.
func (c *catalog) listAfter(removed []*generation, added *generation) []*generation {
	list := slices.Clone(c.list())
	list = slices.DeleteFunc(list, func(g *generation) bool { return slices.Contains(removed, g) })
	if added != nil {
		list = append(list, added)
	}
	slices.SortStableFunc(list, func(a, b *generation) int { return cmp.Compare(a.age(), b.age()) })
	return list
}

// commitList makes a list and the updated metadata durable, and only then visible to readers. The
// caller must hold the writing mutex.
func (c *catalog) commitList(list []*generation, update func(*metadata)) error {
	m := *c.metadata.Load()
	m.serial++
	m.owner = c.options.Owner
	update(&m)
	if err := c.saveCatalog(m, list); err != nil {
		return err
	}
	c.metadata.Store(&m)

	c.reading.Lock() // Wait for the reads that may still use a removed generation.
	defer c.reading.Unlock()
	c.generations.Store(&list)
	return nil
}
