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

// admit waits until a request may take a connection. That permission lasts until ctx is done.
func (s *Store) admit(ctx context.Context, maxRunning int) error {
	switch {
	case s.DB.Dialect == sqldb.SQLite:
		lock := sharedBy(s.DB.Pool, 0, func() *writeLock {
			return &writeLock{turn: semaphore.NewWeighted(1), released: time.Now()}
		})
		if !lock.take(ctx) {
			return errors.New("SQLite is busy with other requests")
		}
	case maxRunning > 0:
		running := sharedBy(s.DB.Pool, maxRunning, func() *semaphore.Weighted {
			return semaphore.NewWeighted(int64(maxRunning))
		})
		if running.Acquire(ctx, 1) != nil {
			return fmt.Errorf("%d other requests are running (MaxRunning)", maxRunning)
		}
		context.AfterFunc(ctx, func() { running.Release(1) })
	}
	return nil
}

type limitKey struct {
	pool  weak.Pointer[sql.DB]
	limit int
}

// limits belong to a pool, because all its inboxes and mountings compete for its connections.
var limits sync.Map

func sharedBy[T any](pool *sql.DB, limit int, create func() *T) *T {
	key := any(limitKey{weak.Make(pool), limit})
	value, found := limits.LoadOrStore(key, create())
	if !found {
		runtime.AddCleanup(pool, limits.Delete, key)
	}
	return value.(*T)
}
