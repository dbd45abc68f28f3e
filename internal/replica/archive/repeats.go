package archive

import (
	"bytes"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Reapplying the log and resuming a transfer both repeat rows. A second copy in another generation
// would take space until it expires.

// Two generations are merged if that should free 1/repeatedShare of their size.
const repeatedShare = 8

// withoutRepeats filters out the rows that some generation already has.
func (w *writer) withoutRepeats(sorted []queueRows) (_ []queueRows, err error) {
	for _, g := range w.catalog.list() {
		mayRepeat := func(q queueRows) bool {
			return g.seal == nil || g.seal.mayHave(q.queue, q.key(q.rows[0]).since(), endOfTime)
		}
		if err == nil && slices.ContainsFunc(sorted, mayRepeat) {
			sorted, err = g.withoutOwnRows(sorted, func(row) bool { return true })
		}
	}
	return sorted, err
}

// withoutOwnRows filters out the selected rows that the generation already has. It keeps such a row
// only if it has a result that the stored copy has lost.
func (g *generation) withoutOwnRows(sorted []queueRows, selected func(row) bool) ([]queueRows, error) {
	it, err := g.NewIter(within(rowTag))
	if err != nil {
		return nil, err
	}
	for i, q := range sorted {
		if !slices.ContainsFunc(q.rows, selected) {
			continue
		}
		if it.SeekGE(q.key(q.rows[0])) && bytes.Compare(it.Key(), rowsAt(q.queue, endOfTime)) < 0 {
			// The buffer's readers share the rows.
			sorted[i].rows = slices.DeleteFunc(slices.Clone(q.rows), func(r row) bool {
				return selected(r) && advanceTo(it, q.key(r)) && (r.resultGone || bytes.Equal(it.Value(), q.value(r)))
			})
		}
		err = errors.Join(err, it.Error())
	}
	return slices.DeleteFunc(sorted, func(q queueRows) bool { return len(q.rows) == 0 }), errors.Join(err, it.Close())
}

// advanceTo reports whether an iterator that only moves forward finds a key.
func advanceTo(it *pebble.Iterator, key []byte) bool {
	if it.Valid() && bytes.Compare(it.Key(), key) < 0 {
		it.SeekGE(key)
	}
	return it.Valid() && bytes.Equal(it.Key(), key)
}

// overlapping returns two sealed generations that seem to share many rows, and that can be merged.
func (c *compactor) overlapping(writeBudget uint64) []*generation {
	list := slices.DeleteFunc(slices.Clone(c.catalog.list()), func(g *generation) bool { return g.seal == nil })
	for i, a := range list {
		for _, b := range list[i+1:] {
			if a.seal.sharedBytes(&b.seal.summary)*repeatedShare >= a.size().Bytes+b.size().Bytes &&
				c.rebuiltBytes(a)+c.rebuiltBytes(b) <= writeBudget && c.sending.Load() == 0 {
				return []*generation{a, b}
			}
		}
	}
	return nil
}

// sharedBytes estimates the size of the rows that another generation has too.
func (s *summary) sharedBytes(other *summary) (n uint64) {
	if s.last < other.first || other.last < s.first {
		return 0
	}
	for queue, a := range s.queues {
		if b := other.queues[queue]; b != nil {
			n += min(a.bytesDuring(b), b.bytesDuring(a))
		}
	}
	return n
}

func (q *queueSummary) bytesDuring(other *queueSummary) uint64 {
	from, before := other.rows[0].first, other.rows[len(other.rows)-1].last+1
	return q.rows.within(from, before).Bytes + q.results.within(from, before).Bytes
}
