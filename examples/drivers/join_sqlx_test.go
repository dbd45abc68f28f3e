package drivers

import (
	"cmp"
	"context"
	"database/sql"
	"testing"

	"github.com/jmoiron/sqlx"
	"github.com/stretchr/testify/assert"

	"github.com/kvonce/kvonce/client/sqlidempotent"
)

func testSqlx(t *testing.T, pool *sql.DB) {
	e, db := newEndpoint(t, pool, false), sqlx.NewDb(sqlidempotent.Join(pool), "pgx")
	defer db.Close()
	rename := must(db.PrepareNamed("UPDATE payments SET reference = :reference WHERE id = :id"))
	e.requireOnePayment(func(ctx context.Context) error {
		drafts := []payment{{Reference: "draft"}, {Reference: "spare"}}
		must(db.NamedExecContext(ctx, "INSERT INTO payments (reference) VALUES (:reference)", drafts))
		deleteSpares(ctx, t, db)

		undone := db.MustBegin() // It has no context, so its first statement finds the request.
		undone.MustExecContext(ctx, "DELETE FROM payments")
		assert.NoError(t, undone.Rollback())

		var left []payment
		if err := db.SelectContext(ctx, &left, "SELECT * FROM payments"); err != nil || !assert.Len(t, left, 1) {
			return err
		}
		assert.ErrorIs(t, db.GetContext(ctx, &payment{}, "SELECT * FROM payments WHERE id = $1", -1), sql.ErrNoRows)
		tx := db.MustBeginTx(ctx, nil)
		defer tx.Rollback()
		_, err := tx.NamedStmtContext(ctx, rename).ExecContext(ctx, payment{ID: left[0].ID, Reference: "paid"})
		return cmp.Or(err, tx.Commit())
	})
}

func deleteSpares(ctx context.Context, t *testing.T, db *sqlx.DB) {
	rows := must(db.QueryxContext(ctx, "SELECT * FROM payments"))
	defer rows.Close()
	for rows.Next() {
		var p payment
		if assert.NoError(t, rows.StructScan(&p)) && p.Reference == "spare" {
			must(db.NamedExecContext(ctx, "DELETE FROM payments WHERE id = :id", p))
		}
	}
	assert.NoError(t, rows.Err())
}
