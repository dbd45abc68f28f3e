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
	errOutboxFull   = errors.New("transport: outbox is full")
	errOutboxClosed = errors.New("transport: session is closed")

	errDuplicateTag = status.Error(codes.InvalidArgument, "two requests in flight have the same tag")
)

// unchargedOutboxBytes is the memory that an outbox may hold in addition to what it has charged to
// the node's budget. Most responses therefore never take the budget's node-wide lock.
const unchargedOutboxBytes = 16 << 10

// outbox tracks a session's outstanding work: the tags of requests that await a response, and the
// responses that await the sender goroutine. Adding a response never blocks.
type outbox struct {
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

func newOutbox(l limits, b *backlog) *outbox {
	return &outbox{
		limits:  l,
		backlog: b,
		stall:   func() func() { return func() {} },
		ready:   make(chan struct{}, 1),
		freed:   make(chan struct{}, 1),
		pending: make(map[uint64]struct{}),
	}
}

// admit registers a request that is about to start. It returns errOutboxFull if the caller must
// wait, errDuplicateTag if a request with the same tag is still pending, and errOutboxClosed if the
// outbox is closed.
func (o *outbox) admit(tag uint64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return errOutboxClosed
	}
	if o.fullLocked() {
		return errOutboxFull
	}
	if _, ok := o.pending[tag]; ok {
		return errDuplicateTag
	}
	o.pending[tag] = struct{}{}
	return nil
}

func (o *outbox) fullLocked() bool {
	return len(o.pending)+o.held >= o.limits.inFlight || o.bytes >= o.limits.outboxBytes
}

// full reports whether the outbox is at its limit, in which case the session stops reading.
func (o *outbox) full() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.fullLocked()
}

// idle reports whether there are no pending requests and no unsent responses.
func (o *outbox) idle() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.pending) == 0 && o.held == 0
}

// respond queues the response to the request with the given tag. It drops the response if the
// session has ended or the request already has a response. It returns errOverflow if the response
// does not fit in the backlog.
func (o *outbox) respond(tag uint64, r *kvoncev1.Response) error {
	a := o.limits.sizeResponse(tag, r)

	o.mu.Lock()
	defer o.mu.Unlock()
	if _, ok := o.pending[tag]; !ok || o.closed {
		return nil
	}
	a, err := o.backlog.add(a, &o.limits, o.node)
	if err != nil {
		return err // The tag stays pending, so that the session cannot end with status OK.
	}
	delete(o.pending, tag)
	o.waiting = append(o.waiting, a)
	o.held++
	o.bytes += a.charge()
	if a.needsNodeBudget() {
		o.charged += a.charge()
	}
	o.settle()
	signal(o.ready)
	return nil
}

// settle adjusts the node's budget to the memory that the outbox holds.
func (o *outbox) settle() {
	switch owed := o.bytes - o.charged; {
	case owed < 0:
		o.node.Give(int64(-owed))
		o.charged = o.bytes
	case owed > unchargedOutboxBytes:
		o.node.Charge(int64(owed))
		o.charged = o.bytes
	}
	switch {
	case o.charged > 0 && o.endStall == nil:
		o.endStall = o.stall()
	case o.charged == 0 && o.endStall != nil:
		o.endStall()
		o.endStall = nil
	}
}

// take returns all queued responses. The spare slice is reused as the buffer for later responses.
func (o *outbox) take(spare []sizedResponse) []sizedResponse {
	o.mu.Lock()
	defer o.mu.Unlock()
	batch := o.waiting
	o.waiting = spare[:0]
	return batch
}

// sent releases the capacity used by responses that have been sent.
func (o *outbox) sent(responses []sizedResponse) {
	charged := 0
	for _, a := range responses {
		charged += a.charge()
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return
	}
	o.backlog.release(charged)
	o.held -= len(responses)
	o.bytes -= charged
	o.settle()
	signal(o.freed)
}

// close drops all queued responses and any that arrive later.
func (o *outbox) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.backlog.release(o.bytes)
	o.closed, o.bytes = true, 0
	o.settle()
	o.waiting = nil
	o.pending = nil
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
