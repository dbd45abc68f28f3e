package existing

import (
	"context"
	"database/sql"
	"log"

	"github.com/kvonce/kvonce/client/sqlidempotent"
)

// exports stores each export, and hands it to a worker that reads the row on another connection.
type exports struct {
	db      *sql.DB // a joined pool
	enqueue func(ctx context.Context, id int64) error
}

func (e *exports) start(ctx context.Context) error {
	var id int64
	if err := e.db.QueryRowContext(ctx, "INSERT INTO exports DEFAULT VALUES RETURNING id").Scan(&id); err != nil {
		return err
	}
	sqlidempotent.AfterCommit(ctx, func(ctx context.Context) {
		if err := e.enqueue(ctx, id); err != nil { // The worker can now see the row.
			log.Printf("export %d was stored, but not enqueued: %v", id, err)
		}
	})
	return nil
}
