package drivers

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

type invoice struct {
	ID       int64
	Payments []payment `gorm:"many2many:invoice_payments"`
}

// gormStyles are the ways in which a service layer writes. Each leaves one payment, named "paid".
var gormStyles = map[string]func(*gorm.DB) error{
	"create":      createPaid,
	"transaction": func(orm *gorm.DB) error { return orm.Transaction(createPaid) },
	"failed nested transaction": func(orm *gorm.DB) error {
		return orm.Transaction(func(outer *gorm.DB) error {
			// Without a savepoint, the duplicate ID would abort the whole transaction.
			_ = outer.Transaction(func(inner *gorm.DB) error {
				undone := payment{Reference: "undone"}
				return errors.Join(inner.Create(&undone).Error, inner.Create(&undone).Error)
			})
			return createPaid(outer)
		})
	},
	"batches": func(orm *gorm.DB) error {
		return orm.CreateInBatches([]invoice{{}, {Payments: []payment{{Reference: "paid"}}}}, 1).Error
	},
	"associations": func(orm *gorm.DB) error {
		created := invoice{Payments: []payment{{Reference: "replaced"}}}
		return errors.Join(orm.Create(&created).Error,
			orm.Model(&created).Association("Payments").Replace(&payment{Reference: "paid"}),
			orm.Delete(&payment{}, "reference = 'replaced'").Error,
			orm.Preload("Payments").First(&invoice{}, created.ID).Error)
	},
	"prepared session": func(orm *gorm.DB) error {
		return orm.Session(&gorm.Session{PrepareStmt: true}).Transaction(createPaid)
	},
	"generics": func(orm *gorm.DB) error {
		return gorm.G[payment](orm).Create(orm.Statement.Context, &payment{Reference: "paid"})
	},
}

func createPaid(orm *gorm.DB) error { return orm.Create(&payment{Reference: "paid"}).Error }

// dbtx is what the constructor that sqlc generates for database/sql accepts.
type dbtx interface {
	ExecContext(context.Context, string, ...any) (sql.Result, error)
	PrepareContext(context.Context, string) (*sql.Stmt, error)
	QueryContext(context.Context, string, ...any) (*sql.Rows, error)
	QueryRowContext(context.Context, string, ...any) *sql.Row
}

func TestMiddlewareCoversLibraries(t *testing.T) {
	db := must(sql.Open("pgx", startPostgres(t).PostgresDSN()))
	defer db.Close()
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), db, sqlinbox.Postgres))
	require.NoError(t, sqloutbox.CreateSchema(t.Context(), db, sqloutbox.Postgres))
	for _, prepared := range []bool{false, true} {
		for name, write := range gormStyles {
			t.Run(fmt.Sprintf("GORM/prepared=%t/%s", prepared, name), func(t *testing.T) {
				e := newEndpoint(t, db, prepared)
				e.requireOnePayment(func(ctx context.Context) error { return write(joinRequest(ctx, e.orm)) })
			})
		}
	}
	t.Run("GORM cannot end the transaction", func(t *testing.T) { newEndpoint(t, db, false).testManualTransaction() })
	t.Run("sqlc", func(t *testing.T) { newEndpoint(t, db, false).testDBTX() })
	t.Run("outbox", func(t *testing.T) { newEndpoint(t, db, false).testOutbox() })
}

type endpoint struct {
	gormService
	t *testing.T
}

func newEndpoint(t *testing.T, db *sql.DB, prepared bool) *endpoint {
	e := &endpoint{t: t}
	config := &gorm.Config{PrepareStmt: prepared, Logger: logger.Discard}
	e.orm = must(gorm.Open(postgres.New(postgres.Config{Conn: db}), config))
	require.NoError(t, e.orm.AutoMigrate(&payment{}, &invoice{}))
	must(db.Exec("DELETE FROM invoice_payments; DELETE FROM payments"))
	e.inbox = must(sqlinbox.Open(t.Context(), db, sqlinbox.Postgres, t.Name()))
	e.outbox = must(sqloutbox.Open(t.Context(), db, sqloutbox.Postgres, "payments"))
	return e
}

func (e *endpoint) post(key, reference string, handler http.HandlerFunc) (status int) {
	keys := sqlidempotent.Middleware{Inbox: e.inbox, Principal: func(*http.Request) string { return "ada" }}
	w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/payments?reference="+reference, nil)
	r.Header.Set("Idempotency-Key", key)
	keys.Wrap(handler).ServeHTTP(w, r)
	return w.Code
}

// committed also shows that joinRequest works without a transaction, as in a GET request.
func (e *endpoint) committed() (references []string) {
	require.NoError(e.t, joinRequest(e.t.Context(), e.orm).Model(&payment{}).Pluck("reference", &references).Error)
	return references
}

// requireOnePayment sends a request that fails after write, then one that succeeds, and a duplicate.
func (e *endpoint) requireOnePayment(write func(context.Context) error) {
	for _, status := range []int{http.StatusBadGateway, http.StatusCreated, http.StatusCreated} {
		require.Equal(e.t, status, e.post("order-1", "paid", func(w http.ResponseWriter, r *http.Request) {
			assert.NoError(e.t, write(r.Context()))
			assert.Empty(e.t, e.committed())
			w.WriteHeader(status)
		}))
	}
	require.Equal(e.t, []string{"paid"}, e.committed())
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

func (e *endpoint) testDBTX() {
	e.requireOnePayment(func(ctx context.Context) error {
		var tx dbtx = sqlidempotent.Tx(ctx)
		var id int64
		assert.NoError(e.t, tx.QueryRowContext(ctx, "INSERT INTO payments DEFAULT VALUES RETURNING id").Scan(&id))
		must(tx.ExecContext(ctx, "UPDATE payments SET reference = 'PAID' WHERE id = $1", id))
		must(must(tx.PrepareContext(ctx, "UPDATE payments SET reference = lower(reference)")).ExecContext(ctx))
		rows := must(tx.QueryContext(ctx, "SELECT id FROM payments"))
		assert.True(e.t, rows.Next())
		return rows.Close()
	})
}

func (e *endpoint) testOutbox() {
	e.requireOnePayment(func(ctx context.Context) error {
		assert.Zero(e.t, must(e.outbox.Status(ctx)).Events)
		return e.recordPayment(ctx, "paid")
	})
	// The outbox rejects the oversized event after the row was written.
	require.Equal(e.t, http.StatusInternalServerError, e.post("order-2", strings.Repeat("x", 300_000), e.createPayment))
	require.Equal(e.t, http.StatusCreated, e.post("order-2", "corrected", e.createPayment))
	require.ElementsMatch(e.t, []string{"paid", "corrected"}, e.committed())
	require.EqualValues(e.t, 2, must(e.outbox.Status(e.t.Context())).Events)
}
