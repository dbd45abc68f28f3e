package transport

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
)

// room is what one connection may hold in memory, beside what its streams do: MaxConnectionBytes in all. Requests no
// larger than a window have a share of their own, so that they never wait for large ones.
type room struct {
	small *semaphore.Weighted
	large *semaphore.Weighted // requests from when their length is known until they are answered, and answers until the client has taken them
	// uploads bounds the large requests alone, so that answers find room beside them.
	uploads *semaphore.Weighted
	parts   *semaphore.Weighted // of the requests that have many, from before they are decoded until they are answered
	backlog backlog
}

const (
	smallBytes = 4 << 20
	largeBytes = MaxMessageBytes + MaxOutboxBytes
	// partBytes is about what a part of a message takes once it is decoded. Each stream has room for fewParts of its own.
	partBytes = 128
	fewParts  = 32
)

func newRoom() *room {
	return &room{small: semaphore.NewWeighted(smallBytes), large: semaphore.NewWeighted(largeBytes), uploads: semaphore.NewWeighted(MaxMessageBytes),
		parts: semaphore.NewWeighted(MaxParts)}
}

// admit waits for room for a message with requests.
func (c *clientConn) admit(ctx context.Context, size int64, limit time.Duration) (*hold, error) {
	h := &hold{room: c.room, size: size}
	h.users.Store(1)
	if size <= windowBytes {
		return h, c.room.small.Acquire(ctx, size)
	}
	if err := c.room.uploads.Acquire(ctx, size); err != nil {
		return nil, err
	}
	if err := c.awaitRoom(ctx, size, limit); err != nil {
		c.room.uploads.Release(size)
		return nil, err
	}
	return h, nil
}

// awaitRoom waits for room for a large message. Meanwhile the client has to take answers, or to send what it has begun: when the connection stands
// still for limit, it is closed.
func (c *clientConn) awaitRoom(ctx context.Context, size int64, limit time.Duration) error {
	if c.room.large.TryAcquire(size) {
		return nil
	}
	before := c.received.Load() + c.sent.Load()
	watch := newStallWatch(limit, func() bool {
		now := c.received.Load() + c.sent.Load()
		moved := now - before
		before = now
		if moved >= windowBytes { // less is pings and their like
			return false
		}
		_ = c.Close() // the client may be first
		return true
	})
	watch.start()
	defer watch.stop()
	return c.room.large.Acquire(ctx, size)
}

// hold is the room of one message with requests, until the last who uses it is done. It may be nil.
type hold struct {
	room  *room
	size  int64
	users atomic.Int32
}

func (h *hold) use() {
	if h != nil {
		h.users.Add(1)
	}
}

func (h *hold) done() {
	if h == nil || h.users.Add(-1) != 0 {
		return
	}
	if h.size <= windowBytes {
		h.room.small.Release(h.size)
		return
	}
	h.room.uploads.Release(h.size)
	h.room.large.Release(h.size)
}

// loan is the room of one request: a share in that of its message, and its parts.
type loan struct {
	message *hold
	parts   int64
}

func (l loan) done() {
	if l.parts > 0 {
		l.message.room.parts.Release(l.parts)
	}
	l.message.done()
}
