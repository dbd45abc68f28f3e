package watch

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/fsm"
)

const (
	// batchBytes is the size at which a batch is full.
	batchBytes = 48 << 10
	// largeEventBytes is the size from which an event gets its own batch. That batch is the same for
	// all watchers, so they can share its encoding.
	largeEventBytes = 16 << 10
)

// Watcher reads the events of a key range in order. It is not safe for concurrent use.
type Watcher struct {
	hub    *Hub
	keys   Range
	prefix string
	ready  chan struct{}
	aging  chan struct{}
	// batchStart is the position at which the last batch with events began.
	batchStart position

	// While the waiting field is set, the hub advances the position, so the position is then
	// guarded by hub.mu.
	position
	// Guarded by hub.mu.
	waiting     bool
	interrupted error
}

// position records how far a watcher has read: the last revision that it has read completely, and
// the number of events that it has read from the next revision.
type position struct {
	revision uint64
	events   int
}

// EventID identifies an event of a hub. The zero value identifies none.
type EventID position

// Batch is a sequence of consecutive events.
type Batch struct {
	Events []fsm.Event
	// Revision is the revision up to which the watcher has received all its events, including this
	// batch.
	Revision uint64
	// Partial reports that the last revision continues in the next batch.
	Partial bool
	// Continued reports that the previous batch was partial, so this one must be sent even if it is
	// empty.
	Continued bool
	// Large is set if the batch consists of one large event.
	Large EventID
}

// Watch starts a watcher for the events after the given revision. The hub does not need to have
// reached that revision yet. The caller must close the watcher.
func (h *Hub) Watch(keys Range, after uint64) (*Watcher, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if after < h.history.floor {
		return nil, ErrHistoryGone
	}
	w := &Watcher{hub: h, keys: keys, prefix: keys.prefix(), position: position{revision: after},
		ready: make(chan struct{}, 1), aging: make(chan struct{}, 1)}
	h.watchers[w] = struct{}{}
	signal(w.ready)
	return w, nil
}

// Close removes the watcher from its hub.
func (w *Watcher) Close() {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	delete(w.hub.watchers, w)
	if w.waiting {
		w.waiting = false
		w.hub.waiting.remove(w)
	}
}

// Ready returns a channel that is signaled when the Next method may have something new to return.
func (w *Watcher) Ready() <-chan struct{} { return w.ready }

// Aging returns a channel that is signaled whenever a quarter of the history has been replaced. A
// client that last heard of an earlier revision may soon be unable to resume from it on another node.
func (w *Watcher) Aging() <-chan struct{} { return w.aging }

// stopWaiting wakes the watcher. The hub passes the last revision that is known to have no events
// for the watcher.
func (w *Watcher) stopWaiting(revision uint64) {
	w.waiting, w.revision = false, max(w.revision, revision)
	signal(w.ready)
}

// Next returns the next events without waiting, and reuses the given buffer for them. A batch
// without events still reports progress.
//
// If an interrupted watcher has read all its events, the error comes with the revision that it has reached.
func (w *Watcher) Next(buffer []fsm.Event) (Batch, error) {
	b := batchBuilder{Batch: Batch{Events: buffer[:0]}}
	for {
		c, revision, err := w.nextChunk()
		switch {
		case err != nil && len(b.Events) == 0:
			return Batch{Revision: revision}, err
		case err == nil && c == nil:
			b.Revision = revision
			return b.Batch, nil
		// If there was an error, return the events read so far. The next call reports the error.
		case err != nil || b.read(w, c):
			signal(w.ready)
			b.Revision, b.Partial = w.revision, w.events > 0
			return b.Batch, nil
		}
	}
}

// Unread makes the next call of Next start with the events that the last call returned. That call
// must have returned at least one.
func (w *Watcher) Unread() {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	if w.waiting {
		w.waiting = false
		w.hub.waiting.remove(w)
	}
	w.position = w.batchStart
	signal(w.ready)
}

// nextChunk returns the next chunk to read. At the end of the history, it marks the watcher as
// waiting and returns the revision that the watcher has reached.
func (w *Watcher) nextChunk() (c *chunk, revision uint64, err error) {
	h := w.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case w.interrupted != nil && w.waiting:
		return nil, max(w.revision, h.history.head), w.interrupted
	case w.interrupted != nil:
		return nil, 0, w.interrupted
	case w.waiting:
	case w.revision < h.history.floor:
		return nil, 0, ErrHistoryGone
	case w.revision < h.history.head:
		if c = h.history.chunkFor(w.revision + 1); c.affects(w.keys) {
			return nil, 0, ErrHistoryGone
		}
		return c, 0, nil
	default:
		w.waiting = true
		h.waiting.add(w)
	}
	return nil, max(w.revision, h.history.head), nil
}

type batchBuilder struct {
	Batch
	bytes int
}

// read adds a chunk's events to the batch, starting at the watcher's position, and reports whether
// the batch is full.
func (b *batchBuilder) read(w *Watcher, c *chunk) (full bool) {
	start, _ := slices.BinarySearchFunc(c.events, w.revision+1, func(e fsm.Event, r uint64) int { return cmp.Compare(e.Revision, r) })
	// The receiver buffers partial batches, so a batch that continues a revision must end as soon
	// as that revision is complete.
	b.Continued = w.events > 0
	if len(b.Events) == 0 {
		w.batchStart = w.position
	}
	for i := start + w.events; i < len(c.events); i++ {
		e := &c.events[i]
		if w.keys.contains(e.Key()) {
			if e.Size() >= largeEventBytes {
				if len(b.Events) > 0 {
					return true
				}
				b.Large = EventID{e.Revision, w.events}
			}
			b.Events, b.bytes = append(b.Events, *e), b.bytes+e.Size()
		}
		w.events++
		if i+1 == len(c.events) || c.events[i+1].Revision != e.Revision {
			w.position = position{revision: e.Revision}
		}
		if b.bytes >= batchBytes || b.Large != (EventID{}) || (b.Continued && w.events == 0) {
			return true
		}
	}
	w.position = position{revision: c.last}
	return false
}
