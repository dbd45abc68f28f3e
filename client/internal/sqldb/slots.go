package sqldb

import (
	"context"
	"database/sql"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"golang.org/x/sync/semaphore"
)

// This file keeps one connection of a limited pool from the handlers' transactions. If they held all
// of them, handlers that also use the pool itself would wait for each other forever.

// slotPatience is how long a transaction may wait for a slot without a warning.
const slotPatience = 10 * time.Second

const slotWarning = "a handler is waiting to start, because other handlers hold all connections of the pool but " +
	"the one that is kept free; raise the pool's limit, or look for a handler that is blocked"

// handlerSlots is shared by all inboxes on one pool. It must not refer to that pool, which could then
// never be garbage collected.
type handlerSlots struct {
	// driverLimit is the size of the driver's own pool below database/sql, or 0 if none is known.
	driverLimit atomic.Int64
	current     atomic.Pointer[slotSet]
}

// slotSet has the slots for one limit of the pool, which the application can change at any time.
type slotSet struct {
	limit int
	free  *semaphore.Weighted
}

var slotsByPool sync.Map // maps the weak pointer to a pool to its *handlerSlots

func slotsOf(pool *sql.DB) *handlerSlots {
	key := any(weak.Make(pool))
	slots, known := slotsByPool.LoadOrStore(key, new(handlerSlots))
	if !known && pool != nil {
		runtime.AddCleanup(pool, slotsByPool.Delete, key)
	}
	return slots.(*handlerSlots)
}

// MaxHandlers returns how many handlers can have a transaction at once on a limited pool.
func MaxHandlers(limit int) int { return max(1, limit-1) }

func (s *handlerSlots) forLimit(limit int) *slotSet {
	for {
		current := s.current.Load()
		if current != nil && current.limit == limit {
			return current
		}
		free := semaphore.NewWeighted(int64(MaxHandlers(limit)))
		s.current.CompareAndSwap(current, &slotSet{limit: limit, free: free})
	}
}

// poolLimit returns the lower of the limits of database/sql and the driver, or 0 if neither has one.
func (d DB) poolLimit() int {
	limit := d.Pool.Stats().MaxOpenConnections
	driverLimit := int(d.slots.driverLimit.Load())
	if limit == 0 || driverLimit == 0 {
		return max(limit, driverLimit)
	}
	return min(limit, driverLimit)
}

// takeSlot waits until a handler's transaction may take a connection. Call release after the
// connection is back in the pool.
func (d DB) takeSlot(ctx context.Context) (release func(), err error) {
	limit := d.poolLimit()
	if limit < 2 { // A pool of one has no connection to spare.
		return func() {}, nil
	}
	slots := d.slots.forLimit(limit)
	if !slots.free.TryAcquire(1) {
		if err := d.awaitSlot(ctx, slots); err != nil {
			return nil, err
		}
	}
	return func() { slots.free.Release(1) }, nil
}

func (d DB) awaitSlot(ctx context.Context, slots *slotSet) error {
	slow := time.AfterFunc(slotPatience, func() {
		d.throttledLog.Warn(slotWarning, "limit", slots.limit, "elapsed", slotPatience)
	})
	defer slow.Stop()
	return slots.free.Acquire(ctx, 1)
}
