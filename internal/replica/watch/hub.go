// Package watch keeps a node's recent key changes in memory and delivers them to watchers.
//
// A watcher is only a position in the shared history, so a slow watcher retains no events and does
// not delay other watchers. If the history has moved past a watcher's position, the watcher gets
// [ErrHistoryGone]; it never silently misses events.
package watch

import (
	"context"
	"errors"
	"sync"

	"github.com/kvonce/kvonce/fsm"
)

// ErrHistoryGone means that this node no longer has, or never had, the events that a watcher needs.
var ErrHistoryGone = errors.New("this node's watch history no longer has the requested changes")

// maxBacklogBytes limits the mutations that are queued for [Hub.Run]. The state machine must never
// block, so excess mutations are dropped, and watchers get [ErrHistoryGone].
const maxBacklogBytes = 64 << 20

// Hub connects the state machine to its watchers. Create a Hub with [NewHub].
type Hub struct {
	inboxMu    sync.Mutex
	inbox      []update
	inboxBytes int
	arrived    chan struct{}

	mu       sync.Mutex
	history  history
	watchers map[*Watcher]struct{}
	// waiting holds the watchers that have read all of the history.
	waiting rangeIndex
	// turnover is the size of the changes since the watchers' Aging channels were signaled.
	turnover int
}

// update describes a published state: its revision, and the mutations since the previous update.
type update struct {
	mutations []fsm.Mutation
	revision  uint64
}

// NewHub returns a hub whose history holds at most historyBytes.
func NewHub(historyBytes int) *Hub {
	return &Hub{arrived: make(chan struct{}, 1), history: history{limit: historyBytes},
		watchers: map[*Watcher]struct{}{}}
}

// Publish takes ownership of the mutations that led to a revision, and never blocks. If revisions
// are missing, as after a snapshot install or a restore, the history restarts after the gap.
func (h *Hub) Publish(mutations []fsm.Mutation, revision uint64) {
	h.inboxMu.Lock()
	if h.inboxBytes > maxBacklogBytes {
		h.inbox, h.inboxBytes = nil, 0
	}
	h.inbox = append(h.inbox, update{mutations, revision})
	for i := range mutations {
		h.inboxBytes += mutations[i].Size()
	}
	h.inboxMu.Unlock()
	signal(h.arrived)
}

// Run moves published mutations into the history until ctx is cancelled.
func (h *Hub) Run(ctx context.Context) {
	for {
		select {
		case <-h.arrived:
		case <-ctx.Done():
			return
		}
		h.recordPublished()
	}
}

func (h *Hub) recordPublished() {
	h.inboxMu.Lock()
	updates := h.inbox
	h.inbox, h.inboxBytes = nil, 0
	h.inboxMu.Unlock()
	for i, u := range updates {
		h.record(u)
		// Free the update early, because a range deletion keeps a whole version of the key space in
		// memory.
		updates[i] = update{}
	}
}

func (h *Hub) record(u update) {
	for rest := u.mutations; len(rest) > 0; {
		var c *chunk
		c, rest = nextChunk(rest, h.history.limit) // This call may be slow, so it runs without holding the lock.
		h.add(c)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.skipTo(u.revision)
}

func (h *Hub) add(c *chunk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.skipTo(c.first - 1)
	wake := func(w *Watcher) { w.stopWaiting(c.first - 1) }
	for i := range c.events {
		h.waiting.removeMatching(c.events[i].Key(), wake)
	}
	if c.omitted != nil {
		h.waiting.removeIf(c.affects, wake)
	}
	h.history.add(c)
	h.noteTurnover(c.bytes)
}

func (h *Hub) noteTurnover(bytes int) {
	h.turnover += bytes
	if h.turnover < h.history.limit/4 {
		return
	}
	h.turnover = 0
	for w := range h.watchers {
		signal(w.aging)
	}
}

// skipTo discards the history unless it ends at the given revision. Waiting watchers are woken and
// detect the gap.
func (h *Hub) skipTo(revision uint64) {
	if head := h.history.head; revision != head {
		h.waiting.removeIf(func(Range) bool { return true }, func(w *Watcher) { w.stopWaiting(head) })
		h.history.restart(revision)
	}
}

// WakeAll wakes every waiting watcher, so that the watcher's owner can check permissions.
func (h *Hub) WakeAll() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for w := range h.watchers {
		signal(w.ready)
	}
}

// Interrupt makes all current watchers fail with the given error.
func (h *Hub) Interrupt(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for w := range h.watchers {
		w.interrupted = err
		signal(w.ready)
	}
}

// Stats describes a hub.
type Stats struct {
	Watchers, HistoryBytes int
	// OldestRevision is the lowest revision after which a watch can start.
	OldestRevision uint64
}

// Stats returns the hub's current statistics.
func (h *Hub) Stats() Stats {
	h.mu.Lock()
	defer h.mu.Unlock()
	return Stats{len(h.watchers), h.history.bytes, h.history.floor}
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
