package ownloop

import (
	"context"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// openInbox also returns the pool for the repositories. For a *sql.DB, that is sqlidempotent.Join(db).
func openInbox(ctx context.Context, pool *pgxpool.Pool) (*sqlinbox.Inbox, *kvpgx.Pool, error) {
	db := stdlib.OpenDBFromPool(pool) // Call this only once: Join finds an inbox only on the same db.
	if err := sqlinbox.CreateSchema(ctx, db, sqlinbox.Postgres); err != nil {
		return nil, nil, err
	}
	// Keys are unique within this name. Each handler, and each topic with its own IDs, needs another.
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, "debits")
	return inbox, kvpgx.Join(pool, db), err
}
