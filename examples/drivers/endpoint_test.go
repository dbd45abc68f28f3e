package drivers

import (
	"context"
	"database/sql"
	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/examples/drivers/sqlc/sqlstore"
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

//go:embed sqlc/schema.sql
var schema string

func TestMiddlewareCoversLibraries(t *testing.T) {
	dsn := startPostgres(t).PostgresDSN()
	db := must(sql.Open("pgx", dsn))
	defer db.Close()
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), db, sqlinbox.Postgres))
	require.NoError(t, sqloutbox.CreateSchema(t.Context(), db, sqloutbox.Postgres))
	must(db.Exec(schema))
	for _, prepared := range []bool{false, true} {
		t.Run(fmt.Sprint("GORM/prepared=", prepared), func(t *testing.T) { testGORM(t, db, prepared) })
		t.Run(fmt.Sprint("sqlc/prepared=", prepared), func(t *testing.T) { testSqlc(t, db, prepared) })
	}
	t.Run("sqlc/pgx", func(t *testing.T) { testSqlcOnPgx(t, dsn) })
	t.Run("sqlc/Tx", func(t *testing.T) { newEndpoint(t, db, false).testDBTX() })
	t.Run("sqlx", func(t *testing.T) { testSqlx(t, db) })
}

type endpoint struct {
	gormService
	t *testing.T
}

// newEndpoint opens the inbox and outbox on orm.DB(), which is the result of Join.
func newEndpoint(t *testing.T, pool *sql.DB, prepared bool) *endpoint {
	e := &endpoint{t: t}
	e.orm = must(openGORM(pool, &gorm.Config{PrepareStmt: prepared, Logger: logger.Discard}))
	joined := must(e.orm.DB())
	t.Cleanup(func() { joined.Close() })
	require.NoError(t, e.orm.AutoMigrate(&payment{}, &invoice{}))
	must(pool.Exec("DELETE FROM invoice_payments; DELETE FROM payments"))
	e.inbox = must(sqlinbox.Open(t.Context(), joined, sqlinbox.Postgres, t.Name()))
	e.outbox = must(sqloutbox.Open(t.Context(), joined, sqloutbox.Postgres, t.Name()))
	return e
}

func (e *endpoint) post(key, reference string, handler http.HandlerFunc) (status int) {
	keys := sqlidempotent.Middleware{Inbox: e.inbox, Principal: func(*http.Request) string { return "ada" }}
	w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/payments?reference="+reference, nil)
	r.Header.Set("Idempotency-Key", key)
	keys.Wrap(handler).ServeHTTP(w, r)
	return w.Code
}

// committed reads without a transaction, as a GET request does.
func (e *endpoint) committed() (references []string) {
	require.NoError(e.t, e.orm.WithContext(e.t.Context()).Model(&payment{}).Pluck("reference", &references).Error)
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

func (e *endpoint) testDBTX() {
	e.requireOnePayment(func(ctx context.Context) error {
		var tx sqlstore.DBTX = sqlidempotent.Tx(ctx)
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
