package sqlrequest

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// Turns lets the requests with one key proceed one at a time, in the order of their arrival.
type Turns struct {
	mu     sync.Mutex
	queues map[string]*queue
}

type queue struct {
	turn    *semaphore.Weighted
	members int
}

// Take waits for the key's turn, and holds it until work is done, even if a driver ignores that
// context. It returns false if it would have to wait after patience is done.
func (t *Turns) Take(patience, work context.Context, key string) bool {
	q := t.join(key)
	if !q.turn.TryAcquire(1) && q.turn.Acquire(patience, 1) != nil {
		t.leave(key, q)
		return false
	}
	context.AfterFunc(work, func() {
		q.turn.Release(1)
		t.leave(key, q)
	})
	return true
}

func (t *Turns) join(key string) *queue {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queues == nil {
		t.queues = map[string]*queue{}
	}
	if t.queues[key] == nil {
		t.queues[key] = &queue{turn: semaphore.NewWeighted(1)}
	}
	t.queues[key].members++
	return t.queues[key]
}

func (t *Turns) leave(key string, q *queue) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if q.members--; q.members == 0 {
		delete(t.queues, key)
	}
}
