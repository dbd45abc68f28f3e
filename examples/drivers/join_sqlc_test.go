package drivers

import (
	"cmp"
	"context"
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/examples/drivers/sqlc/pgxstore"
	"github.com/kvonce/kvonce/examples/drivers/sqlc/sqlstore"
)

func testSqlc(t *testing.T, pool *sql.DB, prepared bool) {
	e, db := newEndpoint(t, pool, false), sqlidempotent.Join(pool)
	defer db.Close()
	queries := sqlstore.New(db)
	if prepared {
		queries = must(sqlstore.Prepare(t.Context(), db))
		defer queries.Close()
	}
	e.requireOnePayment(func(ctx context.Context) error {
		draft := must(queries.CreatePayment(ctx, "draft"))
		undone := must(db.BeginTx(ctx, nil))
		assert.EqualValues(t, 1, must(queries.WithTx(undone).DeletePayments(ctx, "draft")))
		assert.NoError(t, undone.Rollback())
		assert.Equal(t, []sqlstore.Payment{draft}, must(queries.ListPayments(ctx)))

		tx := must(db.BeginTx(ctx, nil))
		defer tx.Rollback()
		rename := sqlstore.RenamePaymentParams{ID: draft.ID, Reference: "paid"}
		return cmp.Or(queries.WithTx(tx).RenamePayment(ctx, rename), tx.Commit())
	})
}

func testSqlcOnPgx(t *testing.T, dsn string) {
	pool := must(pgxpool.New(t.Context(), dsn))
	defer pool.Close()
	db := stdlib.OpenDBFromPool(pool)
	defer db.Close()
	e, joined := newEndpoint(t, db, false), kvpgx.Join(pool, db)
	queries := pgxstore.New(joined)
	e.requireOnePayment(func(ctx context.Context) error {
		draft := must(queries.CreatePayment(ctx, "draft"))
		assert.NoError(t, expect(errDeclined, pgx.BeginFunc(ctx, joined, func(tx pgx.Tx) error {
			assert.EqualValues(t, 1, must(queries.WithTx(tx).DeletePayments(ctx, "draft")))
			return errDeclined
		})))
		createAndDeleteInBulk(ctx, t, queries)
		assert.Equal(t, []pgxstore.Payment{draft}, must(queries.ListPayments(ctx)))
		return pgx.BeginFunc(ctx, joined, func(tx pgx.Tx) error {
			createAndDeleteInBulk(ctx, t, queries.WithTx(tx))
			return queries.WithTx(tx).RenamePayment(ctx, pgxstore.RenamePaymentParams{ID: draft.ID, Reference: "paid"})
		})
	})
}

// createAndDeleteInBulk expects one other payment, which only the request can see.
func createAndDeleteInBulk(ctx context.Context, t *testing.T, queries *pgxstore.Queries) {
	references := []string{"copied", "also copied"}
	assert.EqualValues(t, 2, must(queries.CopyPayments(ctx, references)))
	queries.CreateEach(ctx, []string{"batched", "also batched"}).QueryRow(func(_ int, p pgxstore.Payment, err error) {
		assert.NoError(t, err)
		references = append(references, p.Reference)
	})
	assert.Len(t, must(queries.ListPayments(ctx)), 5)
	queries.DeleteEach(ctx, references).Exec(func(_ int, err error) { assert.NoError(t, err) })
}
