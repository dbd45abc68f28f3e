package watch

import (
	"errors"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
)

// Saved is a history that is carried from a node's clean stop to its next start.
//
// A saved history cannot become wrong, however old it is. It holds only committed changes, and a
// cluster's events for a revision never change. It can only end too early to be of use.
type Saved struct {
	cluster fsm.ID
	history history
}

// Save returns the history, including everything that has been published. [Hub.Run] must not be
// running.
func (h *Hub) Save(cluster fsm.ID) *Saved {
	h.recordPublished()
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &Saved{cluster: cluster, history: h.history}
	s.history.chunks = slices.Clone(h.history.chunks)
	return s
}

// Resume makes the hub continue a saved history from the state that the node has loaded. It drops
// the later revisions, because replaying the log publishes them again. After an error, the hub is
// unchanged. Call Resume before [Hub.Run] and [Hub.Watch].
//
// Resume empties s, so that a remaining reference to s keeps no events in memory.
func (h *Hub) Resume(s *Saved, cluster fsm.ID, revision uint64) error {
	saved := s.history
	s.history = history{}
	switch {
	case revision <= saved.floor:
		return nil // The log has all the saved revisions.
	case cluster != s.cluster:
		return errors.New("it belongs to another cluster")
	case revision > saved.head:
		return fmt.Errorf("it ends at revision %d, before the snapshot's revision %d", saved.head, revision)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.history.restart(saved.floor)
	for _, c := range saved.chunks {
		if c.first <= revision {
			h.history.add(c.upTo(revision))
		}
	}
	return nil
}

// upTo returns the part of the chunk that ends with a revision, which must not precede the chunk.
func (c *chunk) upTo(revision uint64) *chunk {
	if c.last <= revision {
		return c
	}
	// A chunk with omitted ranges has only one revision, so it is never cut.
	events := c.events
	if i := slices.IndexFunc(events, func(e fsm.Event) bool { return e.Revision > revision }); i >= 0 {
		events = slices.Clone(events[:i])
	}
	part := &chunk{first: c.first, last: revision, events: events}
	part.bytes = part.size()
	return part
}

// size computes the memory use of a chunk, which nextChunk instead sums up as it builds one.
func (c *chunk) size() int {
	bytes := chunkOverhead
	for i := range c.events {
		bytes += c.events[i].Size()
	}
	for _, r := range c.omitted {
		bytes += chunkOverhead + len(r.Start) + len(r.End)
	}
	return bytes
}
