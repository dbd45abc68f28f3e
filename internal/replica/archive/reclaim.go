package archive

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// Pebble compacts a level when it grows, so it can keep two kinds of garbage indefinitely: large
// rows that are hidden by small rows or by tombstones, and the excised parts of a file that still
// has a live row. Its manual compaction is no remedy, because it does not rewrite the lowest level
// and frees nothing until it has written all its output. The archive therefore rewrites such tables
// itself, in steps that fit on the disk.

const (
	// Garbage is reclaimed once it is 1/garbageShare of a generation, which bounds the bytes that
	// are rewritten for each byte that is freed.
	garbageShare    = 8
	minGarbageBytes = 512 << 10
	// A partly excised file is rewritten only if at least 1/excisedShare of it is garbage.
	excisedShare = 16
	// minStepBytes is the smallest output of a step that is worth its fsyncs.
	minStepBytes = 64 << 10
)

// reclaim rewrites the tables that hold garbage, if there is enough of it. If the disk lacks the
// space for a step, it leaves the rest to the next cleanup.
func (c *compactor) reclaim(ctx context.Context, g *generation) error {
	writeBudget, hidden := c.disk.writeBudget(), g.hidden.Load()
	if writeBudget < minStepBytes {
		return nil
	}
	var found garbage
	find := func() (err error) {
		found, err = c.disk.findGarbage(g)
		return err
	}
	err := c.health.whileOpen(func() error { return c.health.fail(c.health.supervise(find)) })
	if err != nil || hidden+found.excised < max(minGarbageBytes, min(found.total/garbageShare, writeBudget)) {
		return err
	}
	for _, span := range found.spans {
		if done, err := c.rewriteSpan(ctx, g, span); !done {
			return err
		}
	}
	return c.catalog.writeIn(g, func(w *writer) error {
		w.hidden -= hidden
		return w.commit()
	})
}

// garbage describes the tables that hold rows.
type garbage struct {
	total, excised uint64
	// spans are the key ranges to rewrite, in order. No table crosses their bounds.
	spans []pebble.KeyRange
}

func (d *disk) findGarbage(db *generation) (g garbage, err error) {
	levels, err := db.SSTables(pebble.WithKeyRangeFilter([]byte{rowTag}, []byte{rowTag + 1}))
	if err != nil {
		return g, err
	}
	tables := slices.Concat(levels...)
	excised, err := d.excisedFiles(db.dir, tables)
	for _, n := range excised {
		g.excised += n
	}
	g.total = db.Metrics().DiskSpaceUsage()
	g.spans = spansToRewrite(tables, func(t *pebble.SSTableInfo) bool { return excised[fileOf(t)] > 0 })
	return g, err
}

func fileOf(t *pebble.SSTableInfo) string { return t.BackingSSTNum.String() + ".sst" }

// excisedFiles returns the unused bytes of each partly excised file that is worth rewriting.
func (d *disk) excisedFiles(dir string, tables []pebble.SSTableInfo) (map[string]uint64, error) {
	used, unused := map[string]uint64{}, map[string]uint64{}
	for i := range tables {
		if t := &tables[i]; t.Virtual {
			used[fileOf(t)] += t.Size
		}
	}
	for name, n := range used {
		info, err := d.Stat(d.PathJoin(dir, name))
		if errors.Is(err, fs.ErrNotExist) { // a compaction has just replaced it
			continue
		} else if err != nil {
			return nil, err
		}
		if size := uint64(info.Size()); n < size-size/excisedShare {
			unused[name] = size - n
		}
	}
	return unused, nil
}

// spansToRewrite returns the key ranges of all tables that overlap another table or are partly
// excised. It joins adjacent ranges, so that small tables are merged.
func spansToRewrite(tables []pebble.SSTableInfo, excised func(*pebble.SSTableInfo) bool) (spans []pebble.KeyRange) {
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return bytes.Compare(a.Smallest.UserKey, b.Smallest.UserKey) })
	for adjacent := false; len(tables) > 0; {
		span, n := rowsOf(&tables[0]), 1
		for ; n < len(tables) && bytes.Compare(tables[n].Smallest.UserKey, span.End) < 0; n++ {
			if end := rowsOf(&tables[n]).End; bytes.Compare(end, span.End) > 0 {
				span.End = end
			}
		}
		selected := n > 1 || excised(&tables[0])
		if selected && adjacent {
			spans[len(spans)-1].End = span.End
		} else if selected {
			spans = append(spans, span)
		}
		tables, adjacent = tables[n:], selected
	}
	return spans
}

// rowsOf returns the range of a table's rows. A compaction may have added other kinds of keys to
// the table, which all sort before the rows.
func rowsOf(t *pebble.SSTableInfo) pebble.KeyRange {
	span := pebble.KeyRange{Start: t.Smallest.UserKey, End: t.Largest.UserKey}
	if span.Start[0] != rowTag {
		span.Start = []byte{rowTag}
	}
	if !t.Largest.IsExclusiveSentinel() {
		span.End = append(slices.Clip(span.End), 0)
	}
	return span
}

// rewriteSpan rewrites a range of rows in steps, so that archiving can continue in between.
func (c *compactor) rewriteSpan(ctx context.Context, g *generation, span pebble.KeyRange) (done bool, err error) {
	for from := span.Start; !bytes.Equal(from, span.End); {
		limit := min(c.disk.writeBudget(), rowTableBytes)
		if ctx.Err() != nil || limit < minStepBytes {
			return false, ctx.Err()
		}
		next := make(chan []byte, 1)
		err := c.catalog.writeIn(g, func(w *writer) error {
			end, err := w.rewrite(from, span.End, limit)
			next <- end
			return err
		})
		if err != nil {
			return false, err
		}
		from = <-next
	}
	return true, nil
}

// rewrite atomically replaces the start of the key range [from, to) with one table of its visible
// rows. It stops after writing about limit bytes or reading BatchBytes, and returns the first key
// that it has not replaced.
func (w *writer) rewrite(from, to []byte, limit uint64) (end []byte, err error) {
	it, err := w.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return nil, err
	}
	if w.compressed = w.db.awaitsSealing(); it.First() {
		err = w.writeTable(false, func(t *sstable.Writer) error { return copyRows(t, it, limit) })
	}
	if end = to; it.Valid() {
		end = bytes.Clone(it.Key())
	}
	if err = errors.Join(err, it.Close()); err != nil {
		return nil, err
	}
	defer w.db.lookups.invalidate() // an idle iterator keeps the old files on disk
	tables := w.tables
	w.tables = nil
	return end, w.db.replace(pebble.KeyRange{Start: from, End: end}, tables)
}

// copyRows copies at least one row, and leaves the iterator at the first row that it did not copy.
func copyRows(t *sstable.Writer, it *pebble.Iterator, limit uint64) error {
	for written := uint64(0); ; {
		value, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		if err := t.Set(it.Key(), value); err != nil {
			return err
		}
		written += uint64(len(it.Key()) + len(value))
		if !it.Next() || written >= limit || it.Stats().InternalStats.BlockBytes >= BatchBytes {
			return nil
		}
	}
}
