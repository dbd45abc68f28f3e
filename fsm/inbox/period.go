package inbox

import (
	"fmt"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// This file lets a backup copy the archived records by periods of cluster time, and put them
// together again.

// ScanPeriod calls f, in queue order, for each live archived record that finished in the range
// [from, before) of cluster time, until f returns false. Its error is an [*ArchiveError].
func (b *Inbox) ScanPeriod(from, before uint64, f func(*Record) bool) (err error) {
	e, more := b.extent, true
	e.bound = min(e.bound, before)
	e.segments.Ascend(&segment{}, func(s *segment) bool {
		if max(from, s.first.Since) < e.bound {
			err = e.Scan(b.archive, s.Queue, Place{Since: from}, func(r *Record) bool { more = f(r); return more })
		}
		return more && err == nil
	})
	if err != nil {
		return &ArchiveError{err}
	}
	return nil
}

// CursorsIn returns a hash of the cursors, as far as they affect the range [from, before) of cluster
// time, which must not exceed the bound. If two states of one history have the same hash, they have
// the same live records and results in that range. It reads one row per queue, because a queue
// without records in the range must not affect the hash. Its error is an [*ArchiveError].
func (b *Inbox) CursorsIn(from, before uint64) (sum uint64, err error) {
	appendPlace := func(text []byte, p Place) []byte {
		return canon.AppendBytes(canon.AppendUint(text, p.Since), p.Message)
	}
	b.extent.segments.Ascend(&segment{}, func(s *segment) bool {
		var rows []*Record
		first := laterPlace(s.first, Place{Since: from})
		if first.Since < before {
			rows, err = b.archive.Read(s.Queue, first, before, 1)
		}
		if len(rows) > 0 {
			first = rows[0].Place()
			text := appendPlace(append(s.ConsumerKey.append(nil), byte(s.State)), first)
			if s.results > 0 && s.firstResult.Since < before {
				text = appendPlace(text, laterPlace(s.firstResult, first))
			}
			sum += cow.Hash(KindSegment, text)
		}
		return err == nil
	})
	if err != nil {
		return 0, &ArchiveError{err}
	}
	return sum, nil
}

// Tally applies an extent's cursors to the records of earlier states, and adds up what remains.
type Tally struct {
	extent  Extent
	found   map[Queue]*segment
	scratch []byte
}

// NewTally returns an empty tally.
func NewTally(e Extent) *Tally { return &Tally{extent: e, found: map[Queue]*segment{}} }

// Add counts a record. It returns the record as the extent's state has it and its share of the
// digest, or nil if it has expired.
func (t *Tally) Add(r *Record) (live *Record, digest uint64) {
	s, ok := t.extent.segment(r.Queue())
	if !ok || r.Since >= t.extent.bound || r.Place().less(s.first) {
		return nil, 0
	}
	live = s.visibleRecord(r)
	t.scratch = live.Append(t.scratch[:0])
	digest = cow.Hash(KindRecord, t.scratch)
	t.of(s.Queue).add(live, digest)
	return live, digest
}

func (t *Tally) of(q Queue) *segment {
	s := t.found[q]
	if s == nil {
		s = &segment{Queue: q}
		t.found[q] = s
	}
	return s
}

// Merge adds the counts of another tally of the same extent.
func (t *Tally) Merge(other *Tally) {
	t.extent.Queues(Queue{}, func(q Queue) bool {
		if more := other.found[q]; more != nil {
			t.of(q).include(more)
		}
		return true
	})
}

func (s *segment) include(o *segment) {
	if s.records == 0 || o.first.less(s.first) {
		s.first = o.first
	}
	if o.results > 0 && (s.results == 0 || o.firstResult.less(s.firstResult)) {
		s.firstResult = o.firstResult
	}
	s.records, s.bytes, s.sum, s.results = s.records+o.records, s.bytes+o.bytes, s.sum+o.sum, s.results+o.results
}

// Check returns an error unless the counted records have the extent's totals and cursors.
func (t *Tally) Check() (err error) {
	t.extent.segments.Ascend(&segment{}, func(want *segment) bool {
		if found := t.of(want.Queue); *found != *want {
			err = fmt.Errorf("consumer %q has %d archived messages with digest %016x, expected %d with digest %016x",
				want.Name, found.records, found.sum, want.records, want.sum)
		}
		return err == nil
	})
	return err
}
