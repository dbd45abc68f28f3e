package client

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

// entityTurns runs the overlapping Handle calls of an entity one at a time, in the order of their
// start. After an outage they would otherwise all get their grants at once, and the first to complete
// would make the earlier ones stale.
type entityTurns struct {
	mu     sync.Mutex
	queues map[entityName]*entityQueue
}

type entityName struct{ consumer, entity string }

type entityQueue struct {
	turn    *semaphore.Weighted // first come, first served
	callers int
}

func (e *entityTurns) join(name entityName) *entityQueue {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.queues == nil {
		e.queues = map[entityName]*entityQueue{}
	}
	if e.queues[name] == nil {
		e.queues[name] = &entityQueue{turn: semaphore.NewWeighted(1)}
	}
	q := e.queues[name]
	q.callers++
	return q
}

func (e *entityTurns) leave(name entityName) {
	e.mu.Lock()
	defer e.mu.Unlock()
	q := e.queues[name]
	q.callers--
	if q.callers == 0 {
		delete(e.queues, name)
	}
}

// awaitEntityTurn waits until the earlier calls for the message's entity have returned, or ctx is done.
// Only the default lease needs that: without a lease, the requests keep their order.
func (t *task) awaitEntityTurn(ctx context.Context) (release func()) {
	c := t.worker.Consumer
	if t.message.Entity == "" || c.mode.kind != hiddenLease {
		return func() {}
	}
	name, turns := entityName{c.name, t.message.Entity}, &c.client.entityTurns
	q := turns.join(name)
	warning := time.AfterFunc(maxWaitForHolder, func() {
		c.logger().Warn("a message is waiting for an earlier call of Handle for its entity", c.logArgs(&t.message)...)
	})
	err := q.turn.Acquire(ctx, 1)
	warning.Stop()
	return func() {
		if err == nil {
			q.turn.Release(1)
		}
		turns.leave(name)
	}
}
