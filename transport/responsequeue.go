package transport

import (
	"errors"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var (
	errQueueFull   = errors.New("transport: response queue is full")
	errQueueClosed = errors.New("transport: session is closed")

	errDuplicateTag = status.Error(codes.InvalidArgument, "two requests in flight have the same tag")
)

// unchargedQueueBytes is the memory that a queue may hold in addition to what it has charged to
// the node's budget. Most responses therefore never take the budget's node-wide lock.
const unchargedQueueBytes = 16 << 10

// responseQueue tracks a session's outstanding work: the tags of requests that await a response,
// and the responses that await the sender goroutine. Adding a response never blocks.
type responseQueue struct {
	limits  limits
	backlog *backlog       // shared by the whole connection
	node    budget.Account // the caller's share of the node's memory
	// stall makes the client evictable until the returned function is called.
	stall func() (end func())
	// The ready channel wakes the sender goroutine.
	ready chan struct{}
	// The freed channel wakes the receiver goroutine when it is waiting for capacity.
	freed chan struct{}

	mu      sync.Mutex
	pending map[uint64]struct{}
	waiting []sizedResponse
	// held is the number of responses that have not been sent yet. The bytes field is their total
	// estimated memory.
	held, bytes int
	// charged is the part of the bytes that counts against the node's budget. While it is positive,
	// endStall is set.
	charged  int
	endStall func()
	closed   bool
}

func newResponseQueue(l limits, b *backlog) *responseQueue {
	return &responseQueue{
		limits:  l,
		backlog: b,
		stall:   func() func() { return func() {} },
		ready:   make(chan struct{}, 1),
		freed:   make(chan struct{}, 1),
		pending: make(map[uint64]struct{}),
	}
}

// admit registers a request that is about to start. It returns errQueueFull if the caller must
// wait, errDuplicateTag if a request with the same tag is still pending, and errQueueClosed if the
// queue is closed.
func (q *responseQueue) admit(tag uint64) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return errQueueClosed
	}
	if q.fullLocked() {
		return errQueueFull
	}
	if _, ok := q.pending[tag]; ok {
		return errDuplicateTag
	}
	q.pending[tag] = struct{}{}
	return nil
}

func (q *responseQueue) fullLocked() bool {
	return len(q.pending)+q.held >= q.limits.inFlight || q.bytes >= q.limits.queuedBytes
}

// full reports whether the queue is at its limit, in which case the session stops reading.
func (q *responseQueue) full() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.fullLocked()
}

// idle reports whether there are no pending requests and no unsent responses.
func (q *responseQueue) idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.pending) == 0 && q.held == 0
}

// respond queues the response to the request with the given tag. It drops the response if the
// session has ended or the request already has a response. It returns errOverflow if the response
// does not fit in the backlog.
func (q *responseQueue) respond(tag uint64, r *kvoncev1.Response) error {
	a := q.limits.sizeResponse(tag, r)

	q.mu.Lock()
	defer q.mu.Unlock()
	if _, ok := q.pending[tag]; !ok || q.closed {
		return nil
	}
	a, err := q.backlog.add(a, &q.limits, q.node)
	if err != nil {
		return err // The tag stays pending, so that the session cannot end with status OK.
	}
	delete(q.pending, tag)
	q.waiting = append(q.waiting, a)
	q.held++
	q.bytes += a.charge()
	if a.needsNodeBudget() {
		q.charged += a.charge()
	}
	q.settle()
	signal(q.ready)
	return nil
}

// settle adjusts the node's budget to the memory that the queue holds.
func (q *responseQueue) settle() {
	switch owed := q.bytes - q.charged; {
	case owed < 0:
		q.node.Give(int64(-owed))
		q.charged = q.bytes
	case owed > unchargedQueueBytes:
		q.node.Charge(int64(owed))
		q.charged = q.bytes
	}
	switch {
	case q.charged > 0 && q.endStall == nil:
		q.endStall = q.stall()
	case q.charged == 0 && q.endStall != nil:
		q.endStall()
		q.endStall = nil
	}
}

// take returns all queued responses. The spare slice is reused as the buffer for later responses.
func (q *responseQueue) take(spare []sizedResponse) []sizedResponse {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch := q.waiting
	q.waiting = spare[:0]
	return batch
}

// sent releases the capacity used by responses that have been sent.
func (q *responseQueue) sent(responses []sizedResponse) {
	charged := 0
	for _, a := range responses {
		charged += a.charge()
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return
	}
	q.backlog.release(charged)
	q.held -= len(responses)
	q.bytes -= charged
	q.settle()
	signal(q.freed)
}

// close drops all queued responses and any that arrive later.
func (q *responseQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.backlog.release(q.bytes)
	q.closed, q.bytes = true, 0
	q.settle()
	q.waiting = nil
	q.pending = nil
}

// signal does a non-blocking send on a channel with a buffer of one.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// splitFrame splits off the responses for the next frame. It takes as many responses as fit within
// the byte limit, but always at least one.
func splitFrame(batch []sizedResponse, limit int) (frame, rest []sizedResponse) {
	size := 0
	for i, a := range batch {
		size += a.size
		if i > 0 && size > limit {
			return batch[:i], batch[i:]
		}
	}
	return batch, nil
}
