package sqlrequest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"
	"weak"

	"golang.org/x/sync/semaphore"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// This file limits how many HTTP requests have a transaction at once. A request that must wait does
// so here, before it takes a connection from the pool. There are two reasons for a limit:
//
//   - SQLite has one writer. Other requests would occupy connections while they poll for its lock.
//   - A handler may need a second connection. Package sqldb leaves one free, but the application
//     may hold that one itself. It then leaves more with the option MaxRunning.

// admit waits until a request may take a connection. The request keeps its place until ctx is done,
// so the caller must cancel ctx after the transaction. A maxRunning of 0 means no limit.
func (s *Store) admit(ctx context.Context, maxRunning int) error {
	if s.DB.Dialect == sqldb.SQLite { // One at a time satisfies any maxRunning.
		return awaitWriteLock(ctx, s.DB.Pool)
	}
	if maxRunning > 0 {
		return awaitSlot(ctx, s.DB.Pool, maxRunning)
	}
	return nil
}

// awaitWriteLock makes the request the only one on an SQLite pool, until ctx is done.
func awaitWriteLock(ctx context.Context, pool *sql.DB) error {
	unused := &writeLock{turn: semaphore.NewWeighted(1), released: time.Now()}
	lock := sharedLimiter(pool, 0, unused)
	if !lock.take(ctx) {
		return errors.New("SQLite is busy with other requests")
	}
	return nil
}

// awaitSlot makes the request one of at most maxRunning on the pool, until ctx is done.
func awaitSlot(ctx context.Context, pool *sql.DB, maxRunning int) error {
	unused := semaphore.NewWeighted(int64(maxRunning))
	slots := sharedLimiter(pool, maxRunning, unused)
	if err := slots.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("%d other requests are running (MaxRunning)", maxRunning)
	}
	context.AfterFunc(ctx, func() { slots.Release(1) })
	return nil
}

// limiters maps a limiterKey to its *writeLock or *semaphore.Weighted. It is global because every
// inbox and middleware on a pool competes for the same connections, and they have nothing else in
// common.
var limiters sync.Map

type limiterKey struct {
	// pool is weak, so that an entry does not keep its pool from being garbage collected.
	pool weak.Pointer[sql.DB]
	// maxRunning is 0 for a *writeLock, and positive for a semaphore of that size.
	maxRunning int
}

// sharedLimiter returns the limiter that all callers with the same pool and maxRunning share. The
// first caller's candidate becomes that limiter, and is kept for as long as the pool exists.
func sharedLimiter[T any](pool *sql.DB, maxRunning int, candidate *T) *T {
	var key any = limiterKey{pool: weak.Make(pool), maxRunning: maxRunning}
	limiter, existed := limiters.LoadOrStore(key, candidate)
	if !existed {
		runtime.AddCleanup(pool, limiters.Delete, key)
	}
	return limiter.(*T)
}
