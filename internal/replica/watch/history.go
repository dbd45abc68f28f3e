package watch

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/fsm"
)

const (
	// chunkBytes is the target size of a chunk. A chunk ends with the revision that brings it to
	// this size.
	chunkBytes    = 64 << 10
	chunkOverhead = 96
)

// chunk holds the events of consecutive, whole revisions. A chunk is immutable, so watchers read it
// without a lock. The history is evicted one chunk at a time.
type chunk struct {
	first, last uint64
	events      []fsm.Event
	bytes       int
	// omitted lists the key ranges of a revision whose events were dropped because they would have
	// displaced most of the history. Only the watchers of these ranges have to restart.
	omitted []Range
}

func (c *chunk) affects(r Range) bool { return slices.ContainsFunc(c.omitted, r.overlaps) }

// nextChunk expands the leading mutations into one chunk of events, and returns the chunk and the
// remaining mutations.
func nextChunk(mutations []fsm.Mutation, historyBytes int) (*chunk, []fsm.Mutation) {
	first := mutations[0].Revision()
	c := &chunk{first: first, last: first - 1, bytes: chunkOverhead, events: make([]fsm.Event, 0, min(len(mutations), 256))}
	for len(mutations) > 0 && mutations[0].Revision() == c.last+1 && c.bytes < chunkBytes {
		n := revisionLength(mutations)
		if !c.expand(mutations[:n], historyBytes/2) {
			if c.last >= first {
				break // the oversized revision gets its own chunk
			}
			return omit(mutations[:n]), mutations[n:]
		}
		mutations = mutations[n:]
	}
	if cap(c.events) > len(c.events)+len(c.events)/4 {
		c.events = slices.Clone(c.events)
	}
	return c, mutations
}

// revisionLength returns the number of leading mutations that share a revision.
func revisionLength(mutations []fsm.Mutation) int {
	n := 1
	for n < len(mutations) && mutations[n].Revision() == mutations[0].Revision() {
		n++
	}
	return n
}

// expand appends the events of one revision unless their size exceeds the limit, and reports
// whether it appended them.
func (c *chunk) expand(revision []fsm.Mutation, limit int) bool {
	events, bytes := c.events, 0
	for i := range revision {
		for e := range revision[i].Events {
			if bytes += e.Size(); bytes > limit {
				clear(c.events[len(c.events):cap(c.events)])
				return false
			}
			events = append(events, e)
		}
	}
	c.events, c.bytes = events, c.bytes+bytes
	c.last++
	return true
}

func omit(revision []fsm.Mutation) *chunk {
	c := &chunk{first: revision[0].Revision(), last: revision[0].Revision(), bytes: chunkOverhead}
	var all Range
	for i := range revision {
		start, end := revision[i].Range()
		if i == 0 {
			all = Range{start, end}
		}
		all = all.union(Range{start, end})
		c.omitted = append(c.omitted, Range{start, end}.clone())
		c.bytes += chunkOverhead + len(start) + len(end)
	}
	if c.bytes > chunkBytes {
		c.omitted, c.bytes = []Range{all.clone()}, 2*chunkOverhead+len(all.Start)+len(all.End)
	}
	return c
}

// history holds all events of the revisions in (floor, head].
type history struct {
	chunks       []*chunk
	floor, head  uint64
	bytes, limit int
}

func (h *history) restart(revision uint64) {
	*h = history{floor: revision, head: revision, limit: h.limit}
}

func (h *history) add(c *chunk) {
	h.chunks, h.head, h.bytes = append(h.chunks, c), c.last, h.bytes+c.bytes
	for h.bytes > h.limit {
		oldest := h.chunks[0]
		h.chunks[0] = nil
		h.chunks, h.floor, h.bytes = h.chunks[1:], oldest.last, h.bytes-oldest.bytes
	}
}

// chunkFor returns the chunk that contains a revision in (floor, head].
func (h *history) chunkFor(revision uint64) *chunk {
	i, _ := slices.BinarySearchFunc(h.chunks, revision, func(c *chunk, r uint64) int { return cmp.Compare(c.last, r) })
	return h.chunks[i]
}
