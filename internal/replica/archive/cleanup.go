package archive

import (
	"bytes"
	"context"
	"errors"
	"math"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

const (
	endOfTime = math.MaxUint64
	// Excising a key range in Pebble frees its space immediately, but fsyncs the manifest. If a
	// cleanup step has at most fewRanges ranges, it excises all of them. Otherwise it excises only
	// the ranges with at least largeRangeRows rows, and writes range tombstones for the rest.
	fewRanges      = 32
	largeRangeRows = 4096
)

func (c *compactor) clean(ctx context.Context, oldest State) error {
	c.oldest = oldest
	c.catalog.compactionDue.Store(true)
	if err := c.dropObsolete(); err != nil {
		return err
	}
	// A buffer from before an installed snapshot would later restore results that are removed now.
	if c.flush(oldest.Extent) != nil {
		return c.health.Err() // on a full disk, the next cleanup tries again
	}
	for _, g := range c.catalog.list() {
		if g.seal == nil {
			if err := c.cleanRows(ctx, g); err != nil {
				return err
			}
		}
	}
	return nil
}

// cleanRows deletes the obsolete rows and results of a generation that is not sealed.
func (c *compactor) cleanRows(ctx context.Context, g *generation) (err error) {
	selection := func(q inbox.Queue) obsolete {
		rows, results := c.oldest.Extent.Obsolete(q)
		return obsolete{rowsBefore: rows, resultsBefore: results}
	}
	for from := []byte{rowTag}; from != nil; {
		if err := ctx.Err(); err != nil {
			return err
		}
		if from, err = c.catalog.sweep(g, from, c.oldest.Index, selection); err != nil {
			return err
		}
		if from == nil || c.disk.writeBudget() < BatchBytes { // on a nearly full disk, the next step needs the space
			if err := c.reclaim(ctx, g); err != nil {
				return err
			}
		}
	}
	return nil
}

// obsolete selects rows in [rowsFrom, rowsBefore) and results in [rowsBefore, resultsBefore). The
// bounds are whole milliseconds, because messages with the same hash and time share an index entry.
type obsolete struct{ rowsFrom, rowsBefore, resultsBefore uint64 }

// sweep deletes the selected rows and results from the queues that have rows, including queues of
// deleted consumers. It does a bounded amount of work, so that other writes can run in between, and
// returns the key at which to resume, or nil at the end. The cleaned argument is the index of the
// state that the selection is based on.
func (c *catalog) sweep(g *generation, from []byte, cleaned uint64,
	selection func(inbox.Queue) obsolete) ([]byte, error) {
	next := make(chan []byte, 1)
	err := c.writeIn(g, func(w *writer) error {
		step := &sweepStep{writer: w, selection: selection, markers: markers{}, writeBudget: max(c.disk.writeBudget(), minStepBytes)}
		resume, err := step.collect(from)
		if err != nil {
			return err
		}
		next <- resume
		w.cleaned = max(w.cleaned, cleaned)
		return step.apply()
	})
	if err != nil {
		return nil, err
	}
	return <-next, nil
}

type sweepStep struct {
	*writer
	selection func(inbox.Queue) obsolete
	rows      *pebble.Iterator

	entries        keyList
	ranges         []rowRange
	stripped       []*inbox.Record
	markers        markers
	visited, bytes uint64
	// written estimates the size of the step's tables, which must not exceed room.
	written, writeBudget uint64
}

type rowRange struct {
	pebble.KeyRange
	rows  int
	bytes uint64
}

func (s *sweepStep) full() bool {
	return s.visited >= BatchRecords || s.bytes >= BatchBytes || s.written >= s.writeBudget
}

// rowBytes returns the uncompressed size of the current row.
func (s *sweepStep) rowBytes() uint64 {
	value := s.rows.LazyValue()
	return uint64(len(s.rows.Key()) + value.Len())
}

// collect gathers the work for one step, starting at the given key. It returns the key at which the
// next step resumes, or nil if no work remains.
func (s *sweepStep) collect(from []byte) (resume []byte, err error) {
	if s.rows, err = s.db.NewIter(within(rowTag)); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.rows.Close()) }()
	for s.rows.SeekGE(from) {
		key, err := parseRowKey(s.rows.Key())
		if err != nil {
			return nil, err
		}
		q := key.queue()
		if err := s.collectQueue(q, key.since()); err != nil || s.full() {
			return rowsAt(q, 0), err
		}
		from = rowsAt(q, endOfTime)
	}
	return nil, nil
}

func (s *sweepStep) collectQueue(q inbox.Queue, oldest uint64) error {
	o, rows := s.selection(q), 0
	// Lookups ignore expired entries, and sealing builds a new index.
	keepEntries := s.db.awaitsSealing() && o.rowsFrom == 0
	var size uint64
	end, err := s.visit(q, max(oldest, o.rowsFrom), o.rowsBefore, func(key rowKey) error {
		if rows, size = rows+1, size+s.rowBytes(); !keepEntries {
			s.entries.addIndexKey(q, hashOf(key.message()), key.since())
			s.written += uint64(len(key))
		}
		return nil
	})
	if rows > 0 {
		s.ranges = append(s.ranges, rowRange{pebble.KeyRange{Start: rowsAt(q, o.rowsFrom), End: rowsAt(q, end)}, rows, size})
	}
	if err != nil || s.full() || q.State != inbox.Completed {
		return err
	}
	return s.collectResults(q, o)
}

func (s *sweepStep) collectResults(q inbox.Queue, o obsolete) error {
	marker, visited := s.db.stripped[q.ConsumerKey], s.visited
	if o.resultsBefore <= o.rowsBefore {
		if marker > 0 {
			s.markers[q.ConsumerKey] = 0
		}
		return nil
	}
	end, err := s.visit(q, max(o.rowsBefore, marker), o.resultsBefore, func(rowKey) error { return s.strip(q) })
	if s.visited > visited {
		s.markers[q.ConsumerKey] = end
	}
	return err
}

func (s *sweepStep) strip(q inbox.Queue) error {
	r, err := decodeCurrent(q, s.rows)
	if err != nil {
		return err
	}
	s.bytes += r.Size()
	if next := r.WithoutResult(); next != r {
		s.stripped = append(s.stripped, next)
		s.hidden, s.written = s.hidden+s.rowBytes(), s.written+next.Size()
	}
	return nil
}

// visit calls f for a queue's rows in the time range [from, before). Once the step has reached its
// size limit, visit stops at the next millisecond boundary. It returns the time up to which all
// rows were visited (exclusive).
func (s *sweepStep) visit(q inbox.Queue, from, before uint64, f func(rowKey) error) (uint64, error) {
	if from >= before {
		return before, nil
	}
	end, last := rowsAt(q, before), uint64(endOfTime)
	for ok := s.rows.SeekGE(rowsAt(q, from)); ok && bytes.Compare(s.rows.Key(), end) < 0; ok = s.rows.Next() {
		key, err := parseRowKey(s.rows.Key())
		if err != nil {
			return from, err
		}
		if s.full() && key.since() != last {
			return key.since(), nil
		}
		if err := f(key); err != nil {
			return from, err
		}
		s.visited, last = s.visited+1, key.since()
	}
	return before, s.rows.Error()
}

// apply deletes index entries before it deletes their rows. If the node crashes in between, the
// next sweep finds the rows again. In the opposite order, the next sweep could not find the
// leftover index entries.
func (s *sweepStep) apply() error {
	if len(s.ranges)+len(s.markers) == 0 {
		return nil
	}
	if err := s.writeIndex(&s.entries, (*sstable.Writer).Delete); err != nil {
		return err
	}
	if err := s.writeRows(s.stripped); err != nil {
		return err
	}
	if err := s.writeMarkers(s.markers); err != nil {
		return err
	}
	for _, r := range s.ranges {
		if !s.excises(r) {
			s.hidden += r.bytes
		}
	}
	if err := s.commit(); err != nil {
		return err
	}
	faultpoint.Hit(faultpoint.DuringCleanup)
	return s.deleteRows()
}

func (s *sweepStep) excises(r rowRange) bool {
	return len(s.ranges) <= fewRanges || r.rows >= largeRangeRows
}

func (s *sweepStep) deleteRows() error {
	var small []rowRange
	for _, r := range s.ranges {
		if !s.excises(r) {
			small = append(small, r)
		} else if err := s.db.Excise(context.Background(), r.KeyRange); err != nil {
			return err
		}
	}
	if len(small) == 0 {
		return nil
	}
	err := s.writeTable(false, func(t *sstable.Writer) (err error) {
		for _, r := range small {
			err = errors.Join(err, t.DeleteRange(r.Start, r.End))
		}
		return err
	})
	if err != nil {
		return err
	}
	return s.ingest()
}
