package archive

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
	counting "github.com/kvonce/kvonce/internal/sys/progress"
)

const catalogVersion = 1

// catalog lists the generations. Its file is replaced after every write, and a generation belongs
// to the archive exactly while that file lists it. An archive that has only ever had generation 0
// has a serial file instead.
type catalog struct {
	metadata
	lastNumber uint64 // numbers are not reused, so an outdated catalog cannot name a newer generation
	entries    []catalogEntry
}

type catalogEntry struct {
	number uint64
	status
}

func (e *catalogEntry) numbers() []*uint64 {
	return []*uint64{&e.number, &e.identity, &e.size.Records, &e.size.Bytes, &e.capacity, &e.since}
}

func appendNumbers(b []byte, numbers ...*uint64) []byte {
	for _, n := range numbers {
		b = canon.AppendUint(b, *n)
	}
	return b
}

func readNumbers(in *canon.Reader, numbers ...*uint64) {
	for _, n := range numbers {
		*n = in.Uint()
	}
}

func (c *catalog) encode() []byte {
	b := canon.AppendUint(append([]byte{catalogVersion}, c.metadata.encode()...), c.lastNumber)
	return appendChecksum(canon.AppendList(b, c.entries, func(e *catalogEntry, b []byte) []byte {
		return appendNumbers(append(b, byte(e.stage)), e.numbers()...)
	}))
}

func decodeCatalog(b []byte) (*catalog, error) {
	in := openChecked(b, catalogVersion)
	c := &catalog{metadata: *decodeMetadata(in), lastNumber: in.Uint()}
	c.entries = canon.ReadList(in, in.Len(), func(in *canon.Reader) (e catalogEntry) {
		e.stage = stage(in.Byte())
		readNumbers(in, e.numbers()...)
		return e
	})
	return c, in.Done()
}

// rootFile returns the name of the file that records the last write.
func (s *pebbleStore) rootFile() string {
	if s.cataloged.Load() {
		return catalogFile
	}
	return serialFile
}

// readCatalog returns an empty catalog if there is no archive yet. [Store.Check] then returns an
// error if the state needs one.
func (s *pebbleStore) readCatalog() (*catalog, error) {
	b, err := s.readFile(s.path(catalogFile))
	if errors.Is(err, fs.ErrNotExist) {
		serial, err := s.readSerial()
		if errors.Is(err, fs.ErrNotExist) {
			return &catalog{}, nil
		}
		return &catalog{entries: []catalogEntry{{status: status{identity: serial}}}}, err
	} else if err != nil {
		return nil, err
	}
	c, err := decodeCatalog(b)
	switch {
	case err != nil:
		return nil, corrupt("%s: %v", catalogFile, err)
	case c.owner != s.options.Owner:
		return nil, corrupt("it belongs to another data directory")
	}
	s.cataloged.Store(true)
	return c, nil
}

// openExisting opens the generations. It first removes the tables of an interrupted write, because
// they may have filled the disk.
func (s *pebbleStore) openExisting() error {
	if err := s.fs.RemoveAll(s.path(stagingDir)); err != nil {
		return err
	}
	c, err := s.readCatalog()
	if err != nil {
		return err
	}
	if err := s.findLeftovers(c); err != nil {
		return err
	}
	full := s.room() < databaseBytes*uint64(len(c.entries)) // opening writes files
	if full && s.cataloged.Load() && !slices.ContainsFunc(c.entries, s.isMissing) {
		s.discardIncoming(0)
		s.removeLeftovers()
	}
	opened := s.reportProgress("opening the archive's generations", uint64(len(c.entries)))
	for _, e := range c.entries {
		g := s.newGeneration(e.number, e.status)
		s.generations.Store(new(append(s.list(), g)))
		m, err := s.openGeneration(g)
		if err != nil {
			return fmt.Errorf("%w (in %s)", err, g.dir)
		}
		if !s.cataloged.Load() {
			c.metadata = *m
		}
		// A crash may have come between a write and the catalog.
		c.serial, c.cleaned = max(c.serial, m.serial), max(c.cleaned, m.cleaned)
		opened.Add(1)
	}
	s.metadata.Store(&c.metadata)
	if s.exists() {
		s.trackFile(s.path(s.rootFile()))
	}
	return nil
}

func (s *pebbleStore) isMissing(e catalogEntry) bool {
	_, err := s.fs.Stat(s.path(generationDir(e.number)))
	return err != nil
}

func (s *pebbleStore) reportProgress(work string, total uint64) *counting.Counter {
	return counting.NewCounter(func(done uint64) { s.options.Log.Info(work, "done", done, "total", total) })
}

// findLeftovers notes what a crash has left outside the catalog. Unless the disk is full, it stays
// until [Store.Check] has shown that the catalog is neither lost nor outdated.
func (s *pebbleStore) findLeftovers(c *catalog) error {
	names, err := s.fs.List(s.parent)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		number, ok := parseGenerationDir(name)
		unlisted := ok && !slices.ContainsFunc(c.entries, func(e catalogEntry) bool { return e.number == number })
		if unlisted && number > 0 {
			c.lastNumber, s.leftovers = max(c.lastNumber, number), append(s.leftovers, name)
		} else if s.cataloged.Load() && (unlisted || name == serialFile) {
			s.leftovers = append(s.leftovers, name)
		}
	}
	s.lastNumber.Store(c.lastNumber)
	return err
}

func (s *pebbleStore) removeLeftovers() {
	s.writing.Lock()
	defer s.writing.Unlock()
	for _, name := range s.leftovers {
		if err := s.fs.RemoveAll(s.path(name)); err != nil {
			s.options.Log.Warn("cannot delete unused files of the archive", "error", err)
		}
	}
	s.leftovers = nil
}

// list returns the generations, roughly from the oldest to the newest. The slice never changes.
func (s *pebbleStore) list() []*generation { return slices.Clip(*s.generations.Load()) }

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

func (s *pebbleStore) catalogOf(m metadata, list []*generation) *catalog {
	c := &catalog{metadata: m, lastNumber: s.lastNumber.Load()}
	for _, g := range list {
		c.entries = append(c.entries, catalogEntry{g.number, *g.status.Load()})
	}
	return c
}

// saveCatalog needs the writing mutex.
func (s *pebbleStore) saveCatalog(m metadata, list []*generation) error {
	if err := s.replaceFile(s.path(catalogFile), writeBytes(s.catalogOf(m, list).encode())); err != nil {
		return err
	}
	if s.cataloged.Swap(true) {
		return nil
	}
	return s.fs.RemoveAll(s.path(serialFile))
}

// replaceGenerations atomically removes generations, adds one unless it is nil, and changes the
// metadata. It then deletes the removed generations.
func (s *pebbleStore) replaceGenerations(removed []*generation, added *generation, change func(*metadata)) error {
	err := s.change(func() error {
		list := slices.DeleteFunc(slices.Clone(s.list()), func(g *generation) bool { return slices.Contains(removed, g) })
		if added != nil {
			list = append(list, added)
		}
		slices.SortStableFunc(list, func(a, b *generation) int { return cmp.Compare(a.age(), b.age()) })
		m := *s.metadata.Load()
		m.serial, m.owner = m.serial+1, s.options.Owner
		change(&m)
		if err := s.saveCatalog(m, list); err != nil {
			return err
		}
		s.metadata.Store(&m)
		s.reading.Lock()
		defer s.reading.Unlock()
		s.generations.Store(&list)
		return nil
	})
	if err != nil {
		if added != nil {
			s.release(added)
		}
		return err
	}
	faultpoint.Hit(faultpoint.AfterCatalog)
	for _, g := range removed {
		s.release(g)
	}
	s.compactionDue.Store(true)
	return s.Err()
}
