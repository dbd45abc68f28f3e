package replay

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"

	"github.com/kvonce/kvonce/internal/backup/history"
)

// Most segments are small, so the store's latency limits a replay unless it fetches many at once.
const (
	fetchRequests = 16
	fetchBytes    = 16 << 20
)

// part is what one segment adds to the log.
type part struct {
	segment history.Segment
	entries []raft.Log // those that no earlier segment held
	end     *history.Checkpoint
}

// logError reports that the log cannot be read or trusted from an index on.
type logError struct {
	index       uint64
	err         error
	storeFailed bool // the objects may be intact
}

func (e *logError) Error() string { return e.err.Error() }

func (e *logError) Unwrap() error { return e.err }

// readLog yields the segments that hold the entries in (after, last], as one log without holes or
// duplicates. The last part may extend beyond last. An unusable segment is passed to replaced if
// others hold its entries, and is otherwise an error.
func (c *Catalog) readLog(ctx context.Context, after, last uint64, replaced func(error)) iter.Seq2[part, error] {
	return func(yield func(part, error) bool) {
		m := merger{history: c.history, next: after + 1, replaced: replaced}
		for f := range c.fetch(ctx, after, last) {
			p, err := m.add(f)
			if err != nil {
				yield(part{}, err)
				return
			}
			if f.err == nil && !yield(p, nil) {
				return
			}
		}
		if ctx.Err() != nil {
			yield(part{}, context.Cause(ctx))
		} else if m.next <= last {
			yield(part{}, m.hole())
		}
	}
}

// fetched is a segment whose download has started.
type fetched struct {
	segment history.Segment
	done    chan struct{}
	object  []byte
	err     error
}

// fetch yields the downloaded segments that overlap (after, last], ascending by First.
func (c *Catalog) fetch(ctx context.Context, after, last uint64) iter.Seq[*fetched] {
	return func(yield func(*fetched) bool) {
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		queue, budget := make(chan *fetched, fetchRequests), semaphore.NewWeighted(fetchBytes)
		// A minimum cost limits the number of requests, and so sending to the queue never blocks.
		cost := func(s history.Segment) int64 { return min(max(s.Size, fetchBytes/fetchRequests), fetchBytes) }
		wg.Go(func() {
			defer close(queue)
			for _, s := range c.segments {
				if s.Last <= after {
					continue
				}
				if s.First > last || budget.Acquire(ctx, cost(s)) != nil {
					return
				}
				f := &fetched{segment: s, done: make(chan struct{})}
				wg.Go(func() {
					defer close(f.done)
					f.object, f.err = c.history.FetchSegment(ctx, s, c.reader.keys)
				})
				queue <- f
			}
		})
		for f := range queue {
			<-f.done
			if budget.Release(cost(f.segment)); !yield(f) {
				return
			}
		}
	}
}

// merger joins segments that arrive in the order of their first entries.
type merger struct {
	history *history.History
	next    uint64 // the first index that no segment has supplied
	// recent describes the entries just before next that a later segment may repeat.
	recent   []fingerprint
	skipped  []*fetched // unusable segments whose entries are still needed
	replaced func(error)
}

// fingerprint identifies an entry and the segment that supplied it.
type fingerprint struct {
	term, data uint64
	kind       raft.LogType
	source     *history.Segment
}

func fingerprintOf(e *raft.Log, source *history.Segment) fingerprint {
	return fingerprint{e.Term, xxhash.Sum64(e.Data), e.Type, source}
}

// add decodes a segment. If the segment is unusable, add only sets f.err.
func (m *merger) add(f *fetched) (part, error) {
	s := f.segment
	if s.First > m.next {
		return part{}, m.hole()
	}
	defer m.reportReplaced()
	var content history.Content
	if f.err == nil {
		content, f.err = m.history.DecodeSegment(s, f.object)
	}
	if f.object = nil; unusable(f.err) {
		m.skipped = append(m.skipped, f)
		return part{}, nil
	} else if f.err != nil {
		return part{}, &logError{index: s.First, err: f.err, storeFailed: true}
	}
	repeated := min(m.next-s.First, uint64(len(content.Entries)))
	if err := m.compare(s, content.Entries[:repeated]); err != nil {
		return part{}, err
	}
	fresh := content.Entries[repeated:]
	for i := range fresh {
		m.recent = append(m.recent, fingerprintOf(&fresh[i], &f.segment))
	}
	m.next += uint64(len(fresh))
	return part{s, fresh, content.End}, nil
}

// compare checks the entries that s repeats. It discards the fingerprints that precede s.
func (m *merger) compare(s history.Segment, repeated []raft.Log) error {
	known := min(uint64(len(m.recent)), m.next-s.First)
	m.recent = m.recent[uint64(len(m.recent))-known:]
	for i := range repeated {
		e := &repeated[i]
		if e.Index < m.next-known { // the base covers it
			continue
		}
		if first := m.recent[e.Index-(m.next-known)]; fingerprintOf(e, first.source) != first {
			return &logError{index: e.Index, err: fmt.Errorf("%s and %s disagree about entry %d, so two clusters "+
				"have written this history; move the objects of the wrong one away",
				m.history.SegmentName(*first.source), m.history.SegmentName(s), e.Index)}
		}
	}
	return nil
}

func (m *merger) reportReplaced() {
	m.skipped = slices.DeleteFunc(m.skipped, func(f *fetched) bool {
		if f.segment.Last < m.next {
			m.replaced(f.err)
		}
		return f.segment.Last < m.next
	})
}

func (m *merger) hole() error {
	err := errors.New("no segment holds it")
	if len(m.skipped) > 0 {
		err = m.skipped[0].err
	}
	return &logError{index: m.next, err: fmt.Errorf("cannot read entry %d: %w", m.next, err)}
}
