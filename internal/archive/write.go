package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvonce/kvonce/inbox"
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
	return s.write(func(w *writer) error {
		if w.belongsToAnother(cluster) {
			return corrupt("%s belongs to cluster %x, not to %x", s.path(databaseDir), w.cluster, cluster)
		}
		for _, r := range batch {
			if r.Since < w.bound { // the node archived it before a restart
				w.hidden += r.Size()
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

func (w *writer) add(records []*inbox.Record) error {
	records = slices.Clone(records)
	slices.SortFunc(records, inRowOrder)
	var index keyList
	for _, r := range records {
		index.addIndexKey(r.Queue(), hashOf(r.Message), r.Since)
	}
	records, err := w.withoutStoredResults(records)
	if err != nil {
		return err
	}
	if err := w.writeRows(records); err != nil {
		return err
	}
	if err := w.writeIndex(&index, func(t *sstable.Writer, key []byte) error { return t.Set(key, nil) }); err != nil {
		return err
	}
	return w.commit()
}

// inRowOrder compares two records in the order of their row keys.
func inRowOrder(a, b *inbox.Record) int {
	switch {
	case a.ConsumerKey != b.ConsumerKey:
		return cmp.Or(cmp.Compare(a.Scope, b.Scope), cmp.Compare(len(a.Name), len(b.Name)), strings.Compare(a.Name, b.Name))
	case a.State != b.State:
		return cmp.Compare(a.State, b.State)
	case a.Since != b.Since:
		return cmp.Compare(a.Since, b.Since)
	}
	return strings.Compare(a.Message, b.Message)
}

// withoutStoredResults filters out the records that have an expired result and already have a row.
// That row must not be overwritten, because it may still hold a result that an older state needs.
// Only cleanup may remove the result.
func (w *writer) withoutStoredResults(sorted []*inbox.Record) ([]*inbox.Record, error) {
	it, err := w.db.NewIter(within(rowTag))
	if err != nil {
		return nil, err
	}
	var key []byte
	exhausted := false
	sorted = slices.DeleteFunc(sorted, func(r *inbox.Record) bool {
		if !r.ResultGone || exhausted {
			return false
		}
		key = appendRowKey(key[:0], r.Queue(), r.Place())
		if !it.Valid() || bytes.Compare(it.Key(), key) < 0 {
			exhausted = !it.SeekGE(key)
		}
		return !exhausted && bytes.Equal(it.Key(), key)
	})
	return sorted, it.Close()
}

func (w *writer) writeRows(sorted []*inbox.Record) error {
	var key, value []byte
	for len(sorted) > 0 {
		group := sorted[:tableLength(sorted)]
		err := w.writeTable(false, func(t *sstable.Writer) error {
			for size := 0; len(group) > 0 && size < rowTableBytes; group, sorted = group[1:], sorted[1:] {
				r := group[0]
				key, value = appendRowKey(key[:0], r.Queue(), r.Place()), r.AppendValue(value[:0])
				size += len(key) + len(value)
				if err := t.Set(key, value); err != nil {
					return err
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

// tableLength returns how many records may go into the next SSTable: those of either one large
// queue or several adjacent small queues.
func tableLength(sorted []*inbox.Record) int {
	for start := 0; start < len(sorted); {
		end, size := start, uint64(0)
		for ; end < len(sorted) && sorted[end].Queue() == sorted[start].Queue(); end++ {
			size += sorted[end].Size()
		}
		if size >= busyQueueBytes {
			return cmp.Or(start, end)
		}
		start = end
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
