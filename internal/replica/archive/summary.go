package archive

import (
	"bytes"
	"errors"
	"maps"
	"slices"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

const (
	// A span ends when it has 1/spanShare of the bytes so far, so that a generation of any size has
	// a few hundred spans, plus one per queue.
	spanShare    = 32
	minSpanBytes = 4 << 10
	// rowOverhead is roughly what a row stores besides its strings.
	rowOverhead = 32
)

// summary tells how a sealed generation's rows are spread over queues and time. The first and last
// times are exact. Everything else only guides decisions that affect cost.
type summary struct {
	queues      map[inbox.Queue]*queueSummary
	total       Size
	first, last uint64
}

// queueSummary counts results apart from their rows, because they can expire earlier.
type queueSummary struct{ rows, results spans }

// span is the size of what finished from the first to the last cluster time, inclusive.
type span struct {
	first, last uint64
	Size
}

type spans []span

func (l spans) add(since uint64, size Size, limit uint64) spans {
	if len(l) == 0 || l[len(l)-1].Bytes >= limit {
		l = append(l, span{first: since})
	}
	s := &l[len(l)-1]
	s.last, s.Size = since, s.plus(size)
	return l
}

// within estimates the size in [from, before), assuming an even rate within each span.
func (l spans) within(from, before uint64) (size Size) {
	for _, s := range l {
		if start, end := max(from, s.first), min(before, s.last+1); start < end {
			share := float64(end-start) / float64(s.last+1-s.first)
			size = size.plus(Size{uint64(share * float64(s.Records)), uint64(share * float64(s.Bytes))})
		}
	}
	return size
}

// add counts a record that follows the earlier ones of its queue.
func (s *summary) add(r *inbox.Record) {
	q := s.queues[r.Queue()]
	if q == nil {
		q = &queueSummary{}
		s.queues[r.Queue()] = q
	}
	result, limit := uint64(len(r.Result)+len(r.Response)), max(minSpanBytes, s.total.Bytes/spanShare)
	if q.rows = q.rows.add(r.Since, Size{1, r.Size() - result}, limit); result > 0 {
		q.results = q.results.add(r.Since, Size{Bytes: result}, limit)
	}
	s.total, s.first, s.last = s.total.plus(Size{1, r.Size()}), min(s.first, r.Since), max(s.last, r.Since)
}

// mayHave returns false only if a queue has no rows in [from, before).
func (s *summary) mayHave(queue inbox.Queue, from, before uint64) bool {
	q := s.queues[queue]
	return q != nil && q.rows[0].first < before && q.rows[len(q.rows)-1].last >= from
}

// isObsolete reports whether no row is needed by a state with the given extent, or by a later one.
func (s *summary) isObsolete(oldest inbox.Extent) bool {
	for queue := range s.queues {
		if needed, _ := oldest.Obsolete(queue); s.mayHave(queue, needed, endOfTime) {
			return false
		}
	}
	return true
}

// needed estimates the size in [from, before) that the given extent does not make obsolete.
func (s *summary) needed(e inbox.Extent, from, before uint64) (size Size) {
	for queue, q := range s.queues {
		rows, results := e.Obsolete(queue)
		size = size.plus(q.rows.within(max(from, rows), before)).plus(q.results.within(max(from, results), before))
	}
	return size
}

// shareOf estimates which share of the generation's files a part of its rows takes.
func (s *summary) shareOf(part Size) float64 {
	stored := func(z Size) float64 { return float64(z.Bytes) - float64(z.Records)*(inbox.Overhead-rowOverhead) }
	return min(1, stored(part)/stored(s.total))
}

func inKeyOrder(a, b inbox.Queue) int { return bytes.Compare(rowsAt(a, 0), rowsAt(b, 0)) }

func (s *summary) append(b []byte) []byte {
	b = appendNumbers(b, &s.total.Records, &s.total.Bytes, &s.first, &s.last)
	return canon.AppendList(b, slices.SortedFunc(maps.Keys(s.queues), inKeyOrder), func(q *inbox.Queue, b []byte) []byte {
		b = canon.AppendBytes(append(b, byte(q.Scope), byte(q.State)), q.Name)
		return s.queues[*q].results.append(s.queues[*q].rows.append(b))
	})
}

func (l spans) append(b []byte) []byte {
	return canon.AppendList(b, l, func(s *span, b []byte) []byte {
		return appendNumbers(b, &s.first, &s.last, &s.Records, &s.Bytes)
	})
}

func newSummary() summary { return summary{queues: map[inbox.Queue]*queueSummary{}, first: endOfTime} }

func decodeSummary(in *canon.Reader) summary {
	s := newSummary()
	readNumbers(in, &s.total.Records, &s.total.Bytes, &s.first, &s.last)
	for n := in.Count(uint64(in.Len())); n > 0 && in.Err() == nil; n-- {
		var q inbox.Queue
		q.Scope, q.State, q.Name = inbox.Scope(in.Byte()), inbox.State(in.Byte()), string(in.Bytes(inbox.MaxConsumerBytes))
		if s.queues[q] = (&queueSummary{decodeSpans(in), decodeSpans(in)}); len(s.queues[q].rows) == 0 {
			in.Fail(errors.New("a queue has no rows"))
		}
	}
	return s
}

func decodeSpans(in *canon.Reader) spans {
	return canon.ReadList(in, in.Len(), func(in *canon.Reader) (s span) {
		readNumbers(in, &s.first, &s.last, &s.Records, &s.Bytes)
		return s
	})
}
