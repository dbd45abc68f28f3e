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

// IsJoined reports whether MarkJoined was called for pool.
func IsJoined(pool *sql.DB) bool {
	_, joined := joinedPools.Load(weak.Make(pool))
	return joined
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
