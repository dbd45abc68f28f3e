package transport

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/kvonce/kvonce/internal/wire/budget"
)

// memoryBudget limits a connection's memory to maxConnectionBytes, excluding per-stream memory.
// Requests that fit in one flow-control window have a separate share of the budget, so they never
// wait for large requests.
type memoryBudget struct {
	small *semaphore.Weighted
	large *semaphore.Weighted // Held by large requests until they complete, and by large responses until they are sent.
	// uploads limits how much of the budget for large messages can be used by requests, so that
	// responses always have space.
	uploads *semaphore.Weighted
	parts   *semaphore.Weighted // Held by the decoded parts of requests that have more than fewParts parts.
	backlog backlog
}

const (
	smallBytes = 4 << 20
	largeBytes = MaxMessageBytes + maxOutboxBytes
	// partBytes estimates the memory of one decoded part (a nested message or string). Each stream
	// can decode up to fewParts parts without using the connection's budget.
	partBytes = 128
	fewParts  = 32
)

func newMemoryBudget() *memoryBudget {
	return &memoryBudget{small: semaphore.NewWeighted(smallBytes), large: semaphore.NewWeighted(largeBytes), uploads: semaphore.NewWeighted(MaxMessageBytes),
		parts: semaphore.NewWeighted(maxParts)}
}

// reserve waits until the budget can hold an incoming message. A large message must also fit the
// given account of the node's budget.
func (c *clientConn) reserve(ctx context.Context, node budget.Account, size int64, limit time.Duration) (*messageReservation, error) {
	h := &messageReservation{budget: c.budget, node: node, size: size}
	h.refs.Store(1)
	if size <= windowBytes {
		return h, c.budget.small.Acquire(ctx, size)
	}
	if err := c.budget.uploads.Acquire(ctx, size); err != nil {
		return nil, err
	}
	if err := c.reserveLarge(ctx, size, limit); err != nil {
		c.budget.uploads.Release(size)
		return nil, err
	}
	if err := node.Wait(ctx, size); err != nil {
		c.budget.uploads.Release(size)
		c.budget.large.Release(size)
		return nil, err
	}
	return h, nil
}

// reserveLarge waits until the budget can hold a large message. It closes the connection if the
// client neither reads nor sends for the given duration.
func (c *clientConn) reserveLarge(ctx context.Context, size int64, limit time.Duration) error {
	if c.budget.large.TryAcquire(size) {
		return nil
	}
	before := c.received.Load() + c.sent.Load()
	watch := newStallWatch(limit, func() bool {
		now := c.received.Load() + c.sent.Load()
		moved := now - before
		before = now
		// Smaller amounts of traffic are treated as pings and other control frames, not as
		// progress.
		if moved >= windowBytes {
			return false
		}
		_ = c.Close() // the client may have closed it already
		return true
	})
	watch.start()
	defer watch.stop()
	return c.budget.large.Acquire(ctx, size)
}

// messageReservation is the reference-counted memory reservation for one incoming message. A nil
// pointer is valid.
type messageReservation struct {
	budget *memoryBudget
	node   budget.Account
	size   int64
	refs   atomic.Int32
}

func (h *messageReservation) retain() {
	if h != nil {
		h.refs.Add(1)
	}
}

func (h *messageReservation) release() {
	if h == nil || h.refs.Add(-1) != 0 {
		return
	}
	if h.size <= windowBytes {
		h.budget.small.Release(h.size)
		return
	}
	h.budget.uploads.Release(h.size)
	h.budget.large.Release(h.size)
	h.node.Give(h.size)
}

// reservation is the memory reserved for one request: a reference to the request's message, and the
// budget for its decoded parts.
type reservation struct {
	message *messageReservation
	parts   int64
}

func (l reservation) release() {
	if l.parts > 0 {
		l.message.budget.parts.Release(l.parts)
	}
	l.message.release()
}
