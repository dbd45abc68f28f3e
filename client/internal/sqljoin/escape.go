package sqljoin

import (
	"context"
	"database/sql"
	"sync/atomic"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

const escapeWarning = "a handler of Once has used a joined pool, which does not join the transaction of Once: " +
	"its writes commit before the key and can repeat, and even its reads need a second connection, so they can " +
	"deadlock a full pool; use only the handler's transaction, or call Process instead of both BeginTx and Once"

// unjoinable is a handler whose transaction belongs to its caller, so that a joined pool cannot find it.
type unjoinable struct {
	db       sqldb.DB
	returned atomic.Bool
}

type unjoinableKey struct{ pool *sql.DB }

// WarnOfEscapes calls a handler of Once. It logs a warning if a statement with the handler's context
// goes through a joined pool to the pool of db, before the handler has returned.
func WarnOfEscapes(ctx context.Context, db sqldb.DB, h func(context.Context) ([]byte, error)) ([]byte, error) {
	if !sqldb.IsJoined(db.Pool) {
		return h(ctx) // The handler may depend on the type of its caller's context.
	}
	handler := &unjoinable{db: db}
	defer handler.returned.Store(true)
	return h(context.WithValue(ctx, unjoinableKey{db.Pool}, handler))
}

// noteEscape is called for a statement that is about to take a connection of its own from pool.
func noteEscape(ctx context.Context, pool *sql.DB) {
	handler, ok := ctx.Value(unjoinableKey{pool}).(*unjoinable)
	if ok && !handler.returned.Load() {
		handler.db.WarnOnce(escapeWarning)
	}
}
