package inbox

import (
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// Extent describes which rows of an [Archive] are live records of an inbox. It is local to a node:
// no response, quota or digest depends on it.
type Extent struct {
	bound    uint64
	segments cow.Index[*segment]
	recent   *segment // the element of segments that changed last, or nil; it saves most searches
	// Totals of the segments.
	records, bytes, sum uint64
}

// segment is the archived part of a queue. It is immutable and never empty.
type segment struct {
	Queue
	records, bytes, sum uint64 // totals, excluding dropped results
	results             uint64 // number of records that still have a result
	// first and firstResult are the segment's cursors. Rows before the first cursor have been
	// removed, and results before the firstResult cursor have been dropped.
	first, firstResult Place
}

// The read size starts small, because most callers need only a few records, and grows up to
// maxReadBytes.
const (
	minReadBytes = 4 << 10
	maxReadBytes = 1 << 20
)

func nextReadBytes(previous uint64) uint64 { return min(max(minReadBytes, 4*previous), maxReadBytes) }

// NewExtent returns the extent of an inbox that has archived nothing.
func NewExtent() Extent {
	return Extent{segments: cow.NewIndex(func(a, b *segment) bool { return a.Queue.less(b.Queue) })}
}

func (e Extent) copy() Extent {
	e.segments = e.segments.Copy()
	return e
}

// Bound returns a cluster time. All records that finished before that time are archived, and later
// records are in memory.
func (e Extent) Bound() uint64 { return e.bound }

// Len returns the number of live archived records.
func (e Extent) Len() uint64 { return e.records }

// Digest returns the part of [Inbox.Digest] that covers archived records.
func (e Extent) Digest() uint64 { return e.sum }

func (e Extent) segment(q Queue) (*segment, bool) {
	if e.recent != nil && e.recent.Queue == q {
		return e.recent, true
	}
	return e.segments.Get(&segment{Queue: q})
}

func (e Extent) hasConsumer(k ConsumerKey) bool {
	if e.records == 0 {
		return false
	}
	if e.recent != nil && e.recent.ConsumerKey == k {
		return true
	}
	s, ok := e.segments.Ceiling(&segment{Queue: Queue{ConsumerKey: k}})
	return ok && s.ConsumerKey == k
}

// Contains reports whether a row at this place is a live record.
func (e Extent) Contains(q Queue, p Place) bool {
	s, ok := e.segment(q)
	return ok && p.Since < e.bound && !p.less(s.first)
}

// Obsolete returns two cluster times for a queue. Rows older than the first time, and results older
// than the second, are not needed by this state or any later one.
func (e Extent) Obsolete(q Queue) (rows, results uint64) {
	s, ok := e.segment(q)
	switch {
	case !ok:
		return e.bound, e.bound
	case s.results == 0:
		return s.first.Since, e.bound
	}
	return s.first.Since, s.firstResult.Since
}

// Queues calls f for each queue that has live archived records, starting at the given queue, until
// f returns false.
func (e Extent) Queues(from Queue, f func(Queue) bool) {
	e.segments.Ascend(&segment{Queue: from}, func(s *segment) bool { return f(s.Queue) })
}

// Scan calls f for each of a queue's live archived records, starting at the given place, until f
// returns false.
func (e Extent) Scan(a Archive, q Queue, from Place, f func(*Record) bool) error {
	s, ok := e.segment(q)
	if !ok {
		return nil
	}
	from = laterPlace(from, s.first)
	for size := nextReadBytes(0); ; size = nextReadBytes(size) {
		rows, err := a.Read(q, from, e.bound, size)
		if err != nil || len(rows) == 0 {
			return err
		}
		for _, row := range rows {
			if !f(s.visibleRecord(row)) {
				return nil
			}
		}
		from = rows[len(rows)-1].Place().Next()
	}
}

// Verify calls f for each of a queue's live archived records. Unless f stops the scan, Verify then
// checks the records against the segment's totals.
func (e Extent) Verify(a Archive, q Queue, f func(*Record) bool) error {
	want, ok := e.segment(q)
	if !ok {
		return nil
	}
	found, complete := segment{Queue: q}, true
	var scratch []byte
	err := e.Scan(a, q, Place{}, func(r *Record) bool {
		scratch = r.Append(scratch[:0])
		found.add(r, cow.Hash(KindRecord, scratch))
		complete = f(r)
		return complete
	})
	if err == nil && complete && found != *want {
		return q.corrupt(fmt.Sprintf("found %d records with digest %016x, expected %d with digest %016x",
			found.records, found.sum, want.records, want.sum))
	}
	return err
}

// visibleRecord returns a row as readers must see it. If the row's result has expired but is still
// stored, the result is omitted.
func (s *segment) visibleRecord(row *Record) *Record {
	if s.results == 0 || row.Place().less(s.firstResult) {
		return row.WithoutResult()
	}
	return row
}

func (s *segment) add(r *Record, hash uint64) {
	if s.records == 0 || r.Place().less(s.first) {
		s.first = r.Place()
	}
	s.records, s.bytes, s.sum = s.records+1, s.bytes+r.size(), s.sum+hash
	if !r.hasResult() {
		return
	}
	if s.results == 0 || r.Place().less(s.firstResult) {
		s.firstResult = r.Place()
	}
	s.results++
}

// replace swaps the old segment for the next one. An empty segment represents a missing segment.
func (e *Extent) replace(old, next *segment) {
	e.records += next.records - old.records
	e.bytes += next.bytes - old.bytes
	e.sum += next.sum - old.sum
	if next.records == 0 {
		e.segments.Remove(old)
		e.recent = nil
		return
	}
	e.segments.Add(next)
	e.recent = next
}

// Append appends the canonical encoding of the segment.
func (s *segment) Append(b []byte) []byte {
	b = append(s.ConsumerKey.append(b), byte(s.State))
	for _, n := range s.numbers() {
		b = canon.AppendUint(b, *n)
	}
	return canon.AppendBytes(canon.AppendBytes(b, s.first.Message), s.firstResult.Message)
}

func (s *segment) numbers() [6]*uint64 {
	return [...]*uint64{&s.records, &s.bytes, &s.sum, &s.results, &s.first.Since, &s.firstResult.Since}
}

func decodeSegment(in *canon.Reader) *segment {
	s := &segment{Queue: Queue{decodeConsumerKey(in), State(in.Byte())}}
	for _, n := range s.numbers() {
		*n = in.Uint()
	}
	s.first.Message = string(in.Bytes(MaxMessageKeyBytes))
	s.firstResult.Message = string(in.Bytes(MaxMessageKeyBytes))
	return s
}

// Records calls f for each snapshot record that describes the extent, until f returns false. These
// records are not part of the digest. An inbox that has never archived a message has no such
// records.
func (e Extent) Records(f func(kind byte, rec cow.Record) bool) {
	if e.bound > 0 && f(KindBound, counter(e.bound)) {
		e.segments.Ascend(&segment{}, func(s *segment) bool { return f(KindSegment, s) })
	}
}

// Load adds one of the records that [Extent.Records] produces.
func (e *Extent) Load(kind byte, record []byte) error {
	in := canon.NewReader(record)
	if kind == KindBound {
		if e.bound != 0 {
			return errors.New("archive bound is duplicated")
		}
		e.bound = in.Uint()
		return in.Done()
	}
	s := decodeSegment(in)
	if err := in.Done(); err != nil {
		return fmt.Errorf("record of kind %d: %w", kind, err)
	}
	if _, later := e.segments.Ceiling(s); later || !s.State.finished() || s.records == 0 ||
		s.results > s.records || max(s.first.Since, s.firstResult.Since) >= e.bound {
		return fmt.Errorf("archive totals of consumer %q are invalid or out of order", s.Name)
	}
	e.replace(&segment{}, s)
	return nil
}
