package drivers

import (
	"context"
	"database/sql"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// Services have copied joinRequest and requestTx from the manual of 0.8.0, so do not change them.

// joinRequest returns a GORM session that runs in the request's transaction, if it has one.
func joinRequest(ctx context.Context, orm *gorm.DB) *gorm.DB {
	session := orm.Session(&gorm.Session{NewDB: true, Context: ctx})
	if tx := sqlidempotent.Tx(ctx); tx != nil {
		session.Statement.ConnPool = &requestTx{tx}
	}
	return session
}

// requestTx has the methods by which GORM recognizes a transaction.
type requestTx struct{ sqlidempotent.Transaction }

func (*requestTx) Commit() error   { panic("to commit, respond with a status below 400") }
func (*requestTx) Rollback() error { panic("to roll back, respond with an error status") }

func testJoinRequest(t *testing.T, pool *sql.DB, prepared bool) {
	for name, write := range gormStyles {
		t.Run(name, func(t *testing.T) {
			e := newEndpointWithoutJoin(t, pool, prepared)
			e.requireOnePayment(func(ctx context.Context) error { return write(joinRequest(ctx, e.orm)) })
			require.NoError(t, joinRequest(t.Context(), e.orm).First(&payment{}).Error, "without a transaction")
		})
	}
	t.Run("cannot end the transaction", func(t *testing.T) {
		newEndpointWithoutJoin(t, pool, prepared).testManualTransaction()
	})
}

func newEndpointWithoutJoin(t *testing.T, pool *sql.DB, prepared bool) *endpoint {
	e, config := newEndpoint(t, pool, prepared), &gorm.Config{PrepareStmt: prepared, Logger: logger.Discard}
	e.orm = must(gorm.Open(postgres.New(postgres.Config{Conn: pool}), config))
	e.inbox = must(sqlinbox.Open(t.Context(), pool, sqlinbox.Postgres, t.Name()))
	return e
}

// Code that checks no errors must not store a success without its row.
func (e *endpoint) testManualTransaction() {
	for _, end := range []func(*gorm.DB) *gorm.DB{(*gorm.DB).Commit, (*gorm.DB).Rollback} {
		require.Panics(e.t, func() {
			e.post("order-1", "paid", func(w http.ResponseWriter, r *http.Request) {
				tx := joinRequest(r.Context(), e.orm).Begin()
				assert.ErrorIs(e.t, createPaid(tx), gorm.ErrInvalidTransaction)
				end(tx)
				w.WriteHeader(http.StatusCreated)
			})
		})
	}
	e.requireOnePayment(func(ctx context.Context) error { return createPaid(joinRequest(ctx, e.orm)) })
}
