package archive

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive/filter"
)

const (
	sealedBlockBytes = 16 << 10
	// runBytes is how much of the index is sorted in memory at a time.
	runBytes = 12 << 20
)

// builder writes a sealed generation in bounded memory. It derives the index and the filter from
// the rows, so it never inherits their corruption.
type builder struct {
	catalog *catalog
	result  *generation
	// pace is called regularly with the number of rows or index entries handled, and stops the
	// build by returning an error.
	pace func(int) error

	seal   seal
	tables tableSeries
	runs   tableSeries // sorted parts of the index
	index  keyList     // the next run
	row    []byte
}

// buildPasses is how often a builder counts each record: it writes and verifies a row and an entry.
const buildPasses = 4

// build returns a verified generation with the records that fill adds, or nil if it adds none. The
// generation is durable, but not in the catalog.
func (c *catalog) build(pace func(int) error, fill func(*builder) error) (*generation, error) {
	g := c.newGeneration(c.lastNumber.Add(1), status{stage: stageSealed})
	staging := c.disk.PathJoin(c.disk.path(stagingDir), generationDir(g.number))
	b := &builder{catalog: c, result: g, pace: pace, seal: seal{summary: newSummary()},
		tables: c.disk.newSeries(staging, "table-", sstable.ZstdCompression, sealedBlockBytes),
		runs:   c.disk.newSeries(staging, "run-", sstable.NoCompression, sealedBlockBytes)}
	err := c.disk.MkdirAll(staging, 0o700)
	if err == nil {
		err = fill(b)
	}
	if err == nil && b.seal.total.Records > 0 {
		err = b.finish()
	}
	if err = errors.Join(err, b.tables.end(), b.runs.end(), c.disk.RemoveAll(staging)); err != nil || g.seal == nil {
		c.release(g)
		return nil, err
	}
	return g, nil
}

// add appends a record. Its row key must follow the previous one, unless the table was ended.
func (b *builder) add(r *inbox.Record) error {
	b.row = appendRowKey(b.row[:0], r.Queue(), r.Place())
	split := len(b.row)
	b.row = r.AppendValue(b.row)
	b.seal.add(r)
	b.seal.rowSum += xxhash.Sum64(b.row)
	if b.index.addIndexKey(r.Queue(), hashOf(r.Message), r.Since); len(b.index.buffer) >= runBytes {
		if err := b.writeRun(); err != nil {
			return err
		}
	}
	return b.tables.set(b.row[:split], b.row[split:])
}

func (b *builder) writeRun() error {
	for _, span := range b.index.sorted() {
		if err := b.runs.set(b.index.at(span), nil); err != nil {
			return err
		}
	}
	b.index = keyList{b.index.buffer[:0], b.index.spans[:0]}
	return b.runs.end()
}

func (b *builder) finish() error {
	c := b.catalog
	open := func() error {
		_, err := c.openGeneration(b.result)
		return err
	}
	for _, step := range []func() error{
		b.tables.end, b.writeRun, b.writeIndex,
		func() error { return c.health.whileOpen(b.ingest) }, b.writeSeal,
		func() error { return c.health.whileOpen(open) },
	} {
		if err := step(); err != nil {
			return err
		}
		if err := b.pace(0); err != nil {
			return err
		}
	}
	return c.verifySealed(b.result, b.pace)
}

// writeIndex merges the runs into tables, and fills the filter.
func (b *builder) writeIndex() (err error) {
	it, err := b.runs.merged()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	// Hashes hardly compress, and each false match of the filter reads a block.
	b.tables.options.Compression, b.tables.options.BlockSize, b.tables.written = sstable.SnappyCompression, 0, 0
	f := filter.New(b.seal.total.Records)
	for n, ok := 1, it.First(); ok && err == nil; n, ok = n+1, it.Next() {
		f.Add(new(filterKey(it.Key())))
		if err = b.tables.set(it.Key(), nil); err == nil && n%scrubStep == 0 {
			err = b.pace(scrubStep)
		}
	}
	b.result.filter.Store(f)
	return errors.Join(err, b.tables.end())
}

func (b *builder) ingest() error {
	if err := b.catalog.disk.makeDir(b.result.dir); err != nil {
		return err
	}
	db, err := b.catalog.openDatabase(b.result, openNew)
	if err != nil {
		return err
	}
	return errors.Join(db.Ingest(context.Background(), b.tables.paths), db.Close())
}

func (b *builder) writeSeal() error {
	c, g := b.catalog, b.result
	if err := c.disk.replaceFile(c.disk.PathJoin(g.dir, filterFile), g.filter.Load().Save); err != nil {
		return err
	}
	names, err := c.disk.List(g.dir)
	slices.Sort(names)
	for _, name := range names {
		if err == nil {
			err = b.addFile(name)
		}
	}
	if err != nil {
		return err
	}
	encoded := b.seal.encode()
	g.update(func(st *status) { st.identity = xxhash.Sum64(encoded) })
	return c.disk.replaceFile(c.disk.PathJoin(g.dir, sealFile), writeBytes(encoded))
}

func (b *builder) addFile(name string) error {
	if name == "LOCK" || strings.HasSuffix(name, ".log") { // they hold no data, and Pebble would change them
		return b.catalog.disk.Remove(b.catalog.disk.PathJoin(b.result.dir, name))
	}
	f, err := b.catalog.disk.describeFile(b.result.dir, name, b.pace)
	if name == filterFile {
		b.seal.filter = f
	} else {
		b.seal.database = append(b.seal.database, f)
	}
	return err
}
