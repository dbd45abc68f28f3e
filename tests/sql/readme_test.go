package integration

import (
	"context"
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func debitOnce(ctx context.Context, db *sql.DB, queue consume.Source) error {
	db.SetMaxIdleConns(16) // Run starts 16 handlers.
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, "debits")
	if err != nil {
		return err
	}
	return inbox.Run(ctx, queue, func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
		_, err := tx.ExecContext(ctx, "INSERT INTO debits VALUES ($1)", m.Body) // only for a new message
		return nil, err
	})
}

func TestReadmeSampleAppliesEachMessageOnce(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres}, func(t *testing.T, b *bank) {
		b.exec("CREATE TABLE debits (body bytea)")
		ctx, stop := context.WithCancel(t.Context())
		q, stopped := newQueue(payment(0), payment(1), payment(0)), make(chan error, 1)
		go func() { stopped <- debitOnce(ctx, b.db, q) }()
		b.await("the acknowledgements", q.drained)
		stop()
		require.NoError(t, <-stopped)
		require.EqualValues(t, 2, b.number("SELECT COUNT(*) FROM debits"))
	})
}
