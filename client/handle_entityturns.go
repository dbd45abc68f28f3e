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

// turnKey is the context key for the sequence of the message that has an entity's turn.
type turnKey struct {
	turns *entityTurns
	name  entityName
}

// sharesTurn reports whether ctx belongs to a handler of a later message of the same entity. That
// handler waits for the call, so the call must not wait for it. Any other call does wait, because it
// would make the handler's message stale.
func sharesTurn(ctx context.Context, key turnKey, sequence uint64) bool {
	holder, isNested := ctx.Value(key).(uint64)
	return isNested && sequence < holder
}

// awaitEntityTurn waits until the earlier calls for the message's entity have returned, or ctx is done.
// Only a hidden lease needs that: without a lease, the requests keep their order. It returns the
// context for the turn.
func (t *task) awaitEntityTurn(ctx context.Context) (_ context.Context, release func()) {
	c := t.worker.Consumer
	if t.message.Entity == "" || c.mode.kind != hiddenLease {
		return ctx, func() {}
	}
	name, turns := entityName{c.name, t.message.Entity}, &c.client.entityTurns
	key := turnKey{turns, name}
	inTurn := context.WithValue(ctx, key, t.message.Sequence)
	if sharesTurn(ctx, key, t.message.Sequence) {
		return inTurn, func() {}
	}
	q := turns.join(name)
	warning := time.AfterFunc(maxWaitForHolder, func() {
		c.logger().Warn("a message is waiting for an earlier call of Handle for its entity", c.logArgs(&t.message)...)
	})
	err := q.turn.Acquire(ctx, 1)
	warning.Stop()
	return inTurn, func() {
		if err == nil {
			q.turn.Release(1)
		}
		turns.leave(name)
	}
}
