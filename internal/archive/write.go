package archive

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/faultpoint"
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
	return s.write(func(w *writer) error {
		if w.belongsToAnother(cluster) {
			return corrupt("%s belongs to cluster %x, not to %x", s.path(databaseDir), w.cluster, cluster)
		}
		for _, q := range batch {
			for _, r := range q.rows {
				if q.key(r).since() < w.bound { // the node archived it before a restart
					w.hidden += uint64(r.size)
				}
			}
		}
		w.cluster, w.bound = cluster, max(w.bound, bound)
		return w.add(batch)
	})
}

// writer builds tables and ingests them atomically, together with its metadata.
type writer struct {
	metadata
	store  *pebbleStore
	db     *database
	tables []string
}

func (w *writer) add(batch rowSet) error {
	queues := batch.inKeyOrder()
	var index keyList
	for _, q := range queues {
		for _, r := range q.rows {
			index.addIndexKey(q.queue, r.hash, q.key(r).since())
		}
	}
	queues, err := w.withoutStoredResults(queues)
	if err != nil {
		return err
	}
	if err := w.writeQueues(queues); err != nil {
		return err
	}
	if err := w.writeIndex(&index, func(t *sstable.Writer, key []byte) error { return t.Set(key, nil) }); err != nil {
		return err
	}
	return w.commit()
}

// withoutStoredResults filters out the rows that have an expired result and are already stored.
// Such a row must not be overwritten, because it may still hold a result that an older state needs.
// Only cleanup may remove the result.
func (w *writer) withoutStoredResults(sorted []queueRows) ([]queueRows, error) {
	it, err := w.db.NewIter(within(rowTag))
	if err != nil {
		return nil, err
	}
	exhausted := false
	for i, q := range sorted {
		if !slices.ContainsFunc(q.rows, func(r row) bool { return r.resultGone }) {
			continue
		}
		// The buffer's readers share the rows.
		sorted[i].rows = slices.DeleteFunc(slices.Clone(q.rows), func(r row) bool {
			if !r.resultGone || exhausted {
				return false
			}
			if !it.Valid() || bytes.Compare(it.Key(), q.key(r)) < 0 {
				exhausted = !it.SeekGE(q.key(r))
			}
			return !exhausted && bytes.Equal(it.Key(), q.key(r))
		})
	}
	return slices.DeleteFunc(sorted, func(q queueRows) bool { return len(q.rows) == 0 }), it.Close()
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

// keyList collects index keys in one buffer.
type keyList struct {
	buffer []byte
	spans  [][2]int
}

func (l *keyList) addIndexKey(q inbox.Queue, hash messageHash, since uint64) {
	start := len(l.buffer)
	l.buffer = appendIndexKey(l.buffer, q, hash, since)
	l.spans = append(l.spans, [2]int{start, len(l.buffer)})
}

func (l *keyList) at(span [2]int) []byte { return l.buffer[span[0]:span[1]] }

func (w *writer) writeIndex(keys *keyList, put func(*sstable.Writer, []byte) error) error {
	if len(keys.spans) == 0 {
		return nil
	}
	slices.SortFunc(keys.spans, func(a, b [2]int) int { return bytes.Compare(keys.at(a), keys.at(b)) })
	distinct := slices.CompactFunc(keys.spans, func(a, b [2]int) bool { return bytes.Equal(keys.at(a), keys.at(b)) })
	return w.writeTable(true, func(t *sstable.Writer) error {
		for _, span := range distinct {
			if err := put(t, keys.at(span)); err != nil {
				return err
			}
		}
		return nil
	})
}

// writeTable adds a synced table to the next ingestion.
func (w *writer) writeTable(filtered bool, fill func(*sstable.Writer) error) error {
	fs, dir := w.store.fs, w.store.path(stagingDir)
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	name := fs.PathJoin(dir, strconv.Itoa(len(w.tables)))
	f, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w.tables = append(w.tables, name)
	options := w.db.options.MakeWriterOptions(0, w.db.TableFormat())
	if !filtered {
		options.FilterPolicy = nil
	}
	// Sync periodically, because one large sync at the end could look like a stall.
	f = vfs.NewSyncingFile(f, vfs.SyncingFileOptions{BytesPerSync: w.db.options.BytesPerSync})
	table := sstable.NewWriter(objstorageprovider.NewFileWritable(f), options)
	return errors.Join(fill(table), table.Close())
}

func (w *writer) ingest() error {
	defer w.store.lookups.invalidate()
	tables := w.tables
	w.tables = nil
	return w.db.Ingest(context.Background(), tables)
}

// commit makes the tables and the metadata durable.
func (w *writer) commit() error {
	w.serial, w.owner = w.serial+1, w.store.options.Owner
	if err := w.writeTable(false, w.writeTo); err != nil {
		return err
	}
	if err := w.ingest(); err != nil {
		return err
	}
	if err := w.store.writeSerial(w.serial); err != nil {
		return err
	}
	w.store.metadata.Store(new(w.metadata))
	w.awaitCompactions()
	return nil
}

func (w *writer) awaitCompactions() {
	for w.store.Err() == nil {
		m := w.db.Metrics()
		w.store.diskBytes.Store(m.DiskSpaceUsage())
		if m.Levels[0].Sublevels < maxSublevels || m.Compact.NumInProgress == 0 {
			return
		}
		time.Sleep(backlogPoll)
	}
}
