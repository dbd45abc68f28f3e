package ownloop

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// joinPool returns the database for all inboxes, and the pool for all repositories. Call it only once,
// because a joined pool finds only the inboxes on its own db. For a *sql.DB, use sqlidempotent.Join(db).
func joinPool(pool *pgxpool.Pool) (*sql.DB, *kvpgx.Pool) {
	db := stdlib.OpenDBFromPool(pool)
	return db, kvpgx.Join(pool, db)
}

// openInbox needs a different name for each handler, and for each topic that has its own IDs.
func openInbox(ctx context.Context, db *sql.DB, name string) (*sqlinbox.Inbox, error) {
	if err := sqlinbox.CreateSchema(ctx, db, sqlinbox.Postgres); err != nil {
		return nil, err
	}
	return sqlinbox.Open(ctx, db, sqlinbox.Postgres, name)
}
