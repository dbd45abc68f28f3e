package sqldb

import (
	"database/sql"
	"runtime"
	"sync"
	"weak"
)

var (
	pools       sync.Map // by the weak pointer to a joined database
	joinedPools sync.Map // has the weak pointer to each pool for which a joined pool exists
)

// MarkJoined records that a joined pool exists for pool.
func MarkJoined(pool *sql.DB) {
	key := any(weak.Make(pool))
	if _, known := joinedPools.LoadOrStore(key, true); !known && pool != nil {
		runtime.AddCleanup(pool, joinedPools.Delete, key)
	}
}

// HasJoinedPools reports whether MarkJoined was called for any pool that still exists.
func HasJoinedPools() bool {
	for range joinedPools.Range {
		return true
	}
	return false
}

// SetPoolOf records that joined stands for pool.
func SetPoolOf(joined, pool *sql.DB) {
	key := any(weak.Make(joined))
	MarkJoined(pool)
	pools.Store(key, pool)
	runtime.AddCleanup(joined, pools.Delete, key)
}

// PoolOf returns the pool behind a result of sqlidempotent.Join, or else db itself. An inbox or outbox
// must use the pool, so that its own transactions never become savepoints.
func PoolOf(db *sql.DB) *sql.DB {
	if pool, ok := pools.Load(weak.Make(db)); ok {
		return pool.(*sql.DB)
	}
	return db
}
