package consume

import (
	"container/list"
	"context"
	"sync"
)

// A message waits in up to two queues: one for its order key and one for its entity. Both are in
// arrival order, so they cannot deadlock.
const (
	byOrderKey = iota
	byEntity
	queueKinds
)

type queueID struct {
	kind int
	name string
}

// pendingMessage is a message that Run has received and not yet settled.
type pendingMessage struct {
	Envelope
	heartbeat    *heartbeat  // nil if the broker needs none
	stopWatching func() bool // stops watching the Ownership context; nil if the message has no entity
	overdue      overdueWatch

	// These fields are guarded by pendingSet.mu.
	places   [queueKinds]*list.Element // its place in each kind of queue, or nil
	bytes    int
	waiting  bool // whether it is queued and has not started
	runnable bool // whether it counts towards pendingSet.runnable
}

func (p *pendingMessage) queueIDs() [queueKinds]queueID {
	return [...]queueID{{byOrderKey, p.OrderKey}, {byEntity, p.Message.Entity}}
}

func (p *pendingMessage) hasPredecessor(kind int) bool {
	return p.places[kind] != nil && p.places[kind].Prev() != nil
}

func (p *pendingMessage) size() int {
	m := &p.Message
	return len(m.Body) + len(m.Key) + len(m.Fingerprint) + len(m.Entity) + len(m.CorrelationID) +
		len(m.Topic) + m.Headers.size() + len(p.OrderKey)
}

// pendingSet queues messages by order key and entity, and decides how many more Run may receive.
type pendingSet struct {
	limits  runConfig
	changed chan struct{} // signalled when Run may be able to receive more messages

	mu           sync.Mutex
	count, bytes int
	runnable     int                    // number of messages that are in their first attempt or ready to start it
	queues       map[queueID]*list.List // lists of *pendingMessage, oldest first
}

func newPendingSet(limits runConfig) *pendingSet {
	return &pendingSet{limits: limits, changed: make(chan struct{}, 1), queues: map[queueID]*list.List{}}
}

// demand returns how many messages to receive, and whether a pending limit is reached. It requests
// only enough to occupy the handlers, which leaves the rest of the backlog to other workers.
func (s *pendingSet) demand() (n int, full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.count >= s.limits.maxPending || s.bytes >= s.limits.maxPendingBytes {
		return 0, true
	}
	return max(0, min(s.limits.concurrency-s.runnable, s.limits.maxPending-s.count)), false
}

func (s *pendingSet) waitForChange(ctx context.Context) {
	select {
	case <-s.changed:
	case <-ctx.Done():
	}
}

// add queues p and reports whether p may start now. If not, the advance method returns p later,
// when it may start.
func (s *pendingSet) add(p *pendingMessage) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count++
	p.bytes = p.size() // stored, because a handler can change the headers
	s.bytes += p.bytes
	for kind, id := range p.queueIDs() {
		if id.name == "" {
			continue
		}
		if s.queues[id] == nil {
			s.queues[id] = list.New()
		}
		p.places[kind] = s.queues[id].PushBack(p)
	}
	p.waiting = true
	return s.claimLocked(p)
}

// claim reports whether the caller must start p. If the broker has taken p back, p does not wait
// for earlier messages of its entity. This worker may still own those messages, and their retries
// would delay the release of p.
func (s *pendingSet) claim(p *pendingMessage) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.claimLocked(p)
}

func (s *pendingSet) claimLocked(p *pendingMessage) bool {
	if !p.waiting || p.hasPredecessor(byOrderKey) || (p.hasPredecessor(byEntity) && p.Ownership.Err() == nil) {
		return false
	}
	p.waiting = false
	s.markRunnable(p)
	return true
}

// park records that p is waiting for a retry or for the broker, so that Run can receive another
// message.
func (s *pendingSet) park(p *pendingMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clearRunnable(p)
}

// advance finishes p's turn and returns the messages that may start as a result.
func (s *pendingSet) advance(p *pendingMessage) (ready []*pendingMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clearRunnable(p)
	for kind, id := range p.queueIDs() {
		if id.name == "" {
			continue
		}
		queue := s.queues[id]
		queue.Remove(p.places[kind])
		if queue.Len() == 0 {
			delete(s.queues, id)
		} else if next := queue.Front().Value.(*pendingMessage); s.claimLocked(next) {
			ready = append(ready, next)
		}
	}
	return ready
}

// remove frees the capacity of a settled message.
func (s *pendingSet) remove(p *pendingMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count--
	s.bytes -= p.bytes
	s.notify()
}

func (s *pendingSet) markRunnable(p *pendingMessage) {
	p.runnable = true
	s.runnable++
}

func (s *pendingSet) clearRunnable(p *pendingMessage) {
	if p.runnable {
		p.runnable = false
		s.runnable--
		s.notify()
	}
}

func (s *pendingSet) notify() {
	select {
	case s.changed <- struct{}{}:
	default:
	}
}
