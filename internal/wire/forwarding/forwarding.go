// Package forwarding carries the requests of a follower's client sessions to the leader, over one
// stream that all sessions share.
//
// Unlike package multiplex, it starts the requests in the order in which they were sent, and needs
// no goroutine for each. A request is sent at most once. Each is encoded separately, so that one
// client's request cannot break the stream of the others.
package forwarding

import (
	"context"
	"runtime"
	"sync"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// frameBytes is the size limit for a frame that carries more than one request or response.
	frameBytes = 256 << 10
	// MaxBytes limits one request or response. It leaves space for the frame within the 32 MiB that
	// a node accepts in one gRPC message.
	MaxBytes = 32<<20 - 64<<10
)

// Stream is either end of a call of the Forwarding.Requests RPC.
type Stream interface {
	Send(*kvoncev1.CallFrame) error
	Recv() (*kvoncev1.CallFrame, error)
}

// item is an element of a queue.
type item interface{ bytes() int }

// queue passes items to the goroutine that sends them. It has no limit of its own, because the
// items are charged to their users' budgets.
type queue[T item] struct {
	ready chan struct{}

	mu            sync.Mutex
	urgent, items []T
	closed        bool
}

func newQueue[T item]() *queue[T] { return &queue[T]{ready: make(chan struct{}, 1)} }

// push adds an item, unless the queue is closed. An urgent item overtakes the others.
func (q *queue[T]) push(x T, urgent bool) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.closed:
		return false
	case urgent:
		q.urgent = append(q.urgent, x)
	default:
		q.items = append(q.items, x)
	}
	select {
	case q.ready <- struct{}{}:
	default:
	}
	return true
}

// next waits for the items of one frame. It returns nil once ctx is done.
func (q *queue[T]) next(ctx context.Context) []T {
	for ctx.Err() == nil {
		if frame := q.take(); len(frame) > 0 {
			return frame
		}
		select {
		case <-q.ready:
			runtime.Gosched() // lets other runnable goroutines add their items to the frame
		case <-ctx.Done():
		}
	}
	return nil
}

func (q *queue[T]) take() (frame []T) {
	q.mu.Lock()
	defer q.mu.Unlock()
	size := 0
	for _, list := range []*[]T{&q.urgent, &q.items} {
		n := 0
		for ; n < len(*list); n++ {
			if size += (*list)[n].bytes(); size > frameBytes && len(frame)+n > 0 {
				break
			}
		}
		frame = append(frame, (*list)[:n]...)
		clear((*list)[:n])
		*list = (*list)[n:]
	}
	return frame
}

// close rejects further items, and returns those that were never taken.
func (q *queue[T]) close() []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	rest := append(q.urgent, q.items...)
	q.closed, q.urgent, q.items = true, nil, nil
	return rest
}
