package sqldb

import (
	"database/sql"
	"runtime"
	"sync"
	"weak"
)

var pools sync.Map // by the weak pointer to a joined database

// SetPoolOf records that joined stands for pool.
func SetPoolOf(joined, pool *sql.DB) {
	key := any(weak.Make(joined))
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
