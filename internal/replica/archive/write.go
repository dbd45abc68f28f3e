package archive

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive/filter"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

// Default limits on the size of one write. Bytes are counted as in [inbox.Record.Size].
const (
	BatchRecords = 100_000
	BatchBytes   = 64 << 20
)

const (
	// busyQueueBytes is the size at which a queue's new rows get their own SSTable. Such a table
	// overlaps no other, so it is never rewritten. Smaller queues share a table, to limit the
	// number of files.
	busyQueueBytes = 1 << 20
	// rowTableBytes limits the size of a table, and so the free space that rewriting it needs.
	rowTableBytes = 16 << 20
	// maxSublevels is the compaction backlog at which writes start to wait. Pebble does not
	// throttle ingestion, and each sublevel slows down every lookup.
	maxSublevels = 12
	backlogPoll  = 10 * time.Millisecond
)

func (s *pebbleStore) Add(cluster [16]byte, batch []*inbox.Record, bound uint64) error {
	return s.addRows(cluster, encodeRows(batch), bound)
}

func (s *pebbleStore) addRows(cluster [16]byte, batch rowSet, bound uint64) error {
	faultpoint.Hit(faultpoint.BeforeArchive)
	defer faultpoint.Hit(faultpoint.AfterArchive)
	return s.catalog.write(func(w *writer) error {
		if w.belongsToAnother(cluster) {
			return corrupt("the archive in %s belongs to cluster %x, not to %x", s.disk.parent, w.cluster, cluster)
		}
		for _, q := range batch {
			for _, r := range q.rows {
				if w.db.number == 0 && q.key(r).since() < w.bound { // the node archived it before a restart
					w.hidden += uint64(r.size)
				}
			}
		}
		w.cluster, w.bound = cluster, max(w.bound, bound)
		return w.add(batch)
	})
}

// write calls f with a writer for the generation that takes new rows.
func (c *catalog) write(f func(*writer) error) error {
	return c.change(func() error {
		g, err := c.writable()
		if err != nil {
			return err
		}
		return f(c.newWriter(g))
	})
}

func (c *catalog) writeIn(g *generation, f func(*writer) error) error {
	return c.change(func() error { return f(c.newWriter(g)) })
}

func (c *catalog) newWriter(g *generation) *writer {
	w := &writer{catalog: c, db: g, metadata: *c.metadata.Load()}
	w.hidden = g.hidden.Load()
	return w
}

// writable returns the generation that takes new rows, and creates it if necessary. No state can
// refer to a new one until the first commit has recorded it.
func (c *catalog) writable() (_ *generation, err error) {
	divided, list := c.usesGenerations(), c.list()
	if i := slices.IndexFunc(list, func(g *generation) bool { return !divided || g.stage() == stageOpen }); i >= 0 {
		return list[i], nil
	}
	g := c.newGeneration(0, status{})
	if divided {
		capacity := c.openCapacity()
		g = c.newGeneration(c.lastNumber.Add(1), status{stage: stageOpen, capacity: capacity})
		g.filter.Store(filter.New(capacity))
	}
	if err := c.disk.makeDir(g.dir); err != nil {
		return nil, err
	}
	if g.database, err = c.openDatabase(g, openNew); err != nil {
		return nil, err
	}
	if !c.exists() {
		c.options.Log.Info("message archive created", "directory", g.dir)
	}
	c.generations.Store(new(append(list, g)))
	return g, nil
}

// writer builds tables and ingests them atomically, together with its metadata.
type writer struct {
	metadata
	catalog    *catalog
	db         *generation
	added      Size
	compressed bool // whether to write tables as small as those of a sealed generation
	tables     []string
}

// indexKeyBytes is about the size of an index key without its consumer's name.
const indexKeyBytes = 20

func (w *writer) add(batch rowSet) (err error) {
	queues := batch.inKeyOrder()
	if w.db.number > 0 {
		if queues, err = w.withoutRepeats(queues); err != nil {
			return err
		}
	}
	var index keyList
	for _, q := range queues {
		index.spans = withCapacity(index.spans, len(q.rows))
		index.buffer = withCapacity(index.buffer, len(q.rows)*(len(q.queue.Name)+indexKeyBytes))
		for _, r := range q.rows {
			w.added = w.added.plus(Size{1, uint64(r.size)})
			index.addIndexKey(q.queue, r.hash, q.key(r).since())
		}
	}
	// A row whose result has expired must not overwrite its stored copy, which may still hold a
	// result that an older state needs. Only cleanup may remove the result.
	if queues, err = w.db.withoutOwnRows(queues, func(r row) bool { return r.resultGone }); err != nil {
		return err
	}
	if err := w.writeQueues(queues); err != nil {
		return err
	}
	if err := w.writeIndex(&index, func(t *sstable.Writer, key []byte) error { return t.Set(key, nil) }); err != nil {
		return err
	}
	w.db.addToFilter(&index)
	return w.commit()
}

func (w *writer) writeRows(records []*inbox.Record) error {
	return w.writeQueues(encodeRows(records).inKeyOrder())
}

func (w *writer) writeQueues(sorted []queueRows) error {
	for len(sorted) > 0 {
		group := sorted[:tableLength(sorted)]
		err := w.writeTable(false, func(t *sstable.Writer) error {
			for size := 0; len(group) > 0 && size < rowTableBytes; {
				q, r := &group[0], group[0].rows[0]
				if err := t.Set(q.key(r), q.value(r)); err != nil {
					return err
				}
				if size, q.rows = size+r.end-r.start, q.rows[1:]; len(q.rows) == 0 {
					group, sorted = group[1:], sorted[1:]
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// tableLength returns how many queues may go into the next SSTable: either one large queue or
// several adjacent small ones.
func tableLength(sorted []queueRows) int {
	if busy := slices.IndexFunc(sorted, func(q queueRows) bool { return q.size >= busyQueueBytes }); busy >= 0 {
		return max(busy, 1)
	}
	return len(sorted)
}

func (w *writer) writeIndex(keys *keyList, put func(*sstable.Writer, []byte) error) error {
	if len(keys.spans) == 0 {
		return nil
	}
	return w.writeTable(true, func(t *sstable.Writer) error {
		for _, span := range keys.sorted() {
			if err := put(t, keys.at(span)); err != nil {
				return err
			}
		}
		return nil
	})
}

// writeTable adds a synced table to the next ingestion.
func (w *writer) writeTable(filtered bool, fill func(*sstable.Writer) error) error {
	fs, dir := w.catalog.disk.FS, w.catalog.disk.path(stagingDir)
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	name := fs.PathJoin(dir, strconv.Itoa(len(w.tables)))
	f, err := w.catalog.disk.createFile(name)
	if err != nil {
		return err
	}
	w.tables = append(w.tables, name)
	options := w.db.options.MakeWriterOptions(0, w.db.TableFormat())
	if !filtered {
		options.FilterPolicy = nil
	}
	if w.compressed {
		options.Compression, options.BlockSize = sstable.ZstdCompression, sealedBlockBytes
	}
	table := sstable.NewWriter(objstorageprovider.NewFileWritable(f), options)
	return errors.Join(fill(table), table.Close())
}

func (w *writer) ingest() error {
	defer w.db.lookups.invalidate()
	tables := w.tables
	w.tables = nil
	return w.db.Ingest(context.Background(), tables)
}

// commit makes the tables and the metadata durable.
func (w *writer) commit() error {
	w.serial, w.owner = w.serial+1, w.catalog.options.Owner
	if err := w.writeTable(false, w.writeTo); err != nil {
		return err
	}
	if err := w.ingest(); err != nil {
		return err
	}
	if err := w.record(); err != nil {
		return err
	}
	w.catalog.metadata.Store(new(w.metadata))
	w.awaitCompactions()
	return nil
}

// record stores the write outside the database, and closes a generation that is full.
func (w *writer) record() error {
	c := w.catalog
	w.db.hidden.Store(w.hidden)
	w.db.update(func(st *status) {
		st.identity, st.size, st.since = w.serial, st.size.plus(w.added), cmp.Or(st.since, w.bound)
		if st.stage == stageOpen && c.isFull(st, w.bound) {
			st.stage = stageClosed
		}
	})
	if w.db.stage() == stageClosed {
		defer c.compactionDue.Store(true)
	}
	if w.db.number == 0 && !c.hasCatalogFile.Load() {
		return c.disk.writeSerial(w.serial)
	}
	return c.saveCatalog(w.metadata, c.list())
}

func (w *writer) awaitCompactions() {
	for w.catalog.health.Err() == nil {
		m := w.db.Metrics()
		w.db.diskBytes.Store(m.DiskSpaceUsage())
		if m.Levels[0].Sublevels < maxSublevels || m.Compact.NumInProgress == 0 {
			return
		}
		time.Sleep(backlogPoll)
	}
}
