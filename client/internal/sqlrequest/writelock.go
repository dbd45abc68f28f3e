package sqlrequest

import (
	"context"
	"time"

	"golang.org/x/sync/semaphore"
)

// Other writers, such as a relay, poll for SQLite's lock every 100 ms, and would never find it free
// between queued requests. So those pause for longer than that, once they have held it for maxBusy.
const (
	maxBusy = time.Second
	gap     = 110 * time.Millisecond
	// Idle time counts this many times against busy time, so a lock that is often free needs no gap.
	idleWeight = 4
)

// writeLock queues the requests of all inboxes on one SQLite pool. SQLite has one writer, and the
// others would poll on their connections.
type writeLock struct {
	turn     *semaphore.Weighted // also guards the other fields
	busy     time.Duration
	released time.Time
}

// take waits for the lock, and holds it until ctx is done.
func (l *writeLock) take(ctx context.Context) bool {
	if l.turn.Acquire(ctx, 1) != nil {
		return false
	}
	idle := time.Since(l.released)
	if l.busy = max(0, l.busy-idleWeight*idle); l.busy >= maxBusy {
		time.Sleep(gap - idle)
		l.busy = 0
	}
	taken := time.Now()
	context.AfterFunc(ctx, func() {
		l.busy, l.released = l.busy+time.Since(taken), time.Now()
		l.turn.Release(1)
	})
	return true
}
