package integration

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func TestMaxRunningLeavesAConnectionForHandlersThatUseThePool(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		const requests = 8
		pool := b.poolOf(3)
		var arrivals, running atomic.Int64
		handler := responding(func(ctx context.Context) error {
			assert.LessOrEqual(t, running.Add(1), int64(2))
			defer running.Add(-1)
			b.awaitCount(&arrivals, requests)
			return repositoryOfSQL(pool).credit(ctx, 0)
		})
		var replies []<-chan reply
		for i := range requests { // Each mounting has its own inbox.
			m := middlewareOn(b.openOn(pool))
			m.MaxRunning = 2
			replies = append(replies, b.serve(counted(&arrivals, m.Wrap(handler))).start(payment(i)))
		}
		for _, got := range replies {
			require.Equal(t, created, <-got)
		}
	})
}

func TestMiddlewareNamesEachRouteThatIgnoresItsTransaction(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		mux := http.NewServeMux()
		mux.Handle("/users/{name}", m.Wrap(http.HandlerFunc(respondCreated)))
		mux.Handle("/", m.Wrap(http.HandlerFunc(respondCreated)))
		m.Timeout = time.Millisecond
		mux.Handle("/slow", m.Wrap(responding(func(ctx context.Context) error { <-ctx.Done(); return nil })))
		e := b.serve(mux)
		var last *httptest.ResponseRecorder
		for _, path := range []string{"/users/a", "/users/b", "/orders/1", "/orders/2", "/refunds", "/slow", "/slow"} {
			ctx := context.WithValue(t.Context(), http.ServerContextKey, e.server.Config)
			last = httptest.NewRecorder()
			mux.ServeHTTP(last, httptest.NewRequestWithContext(ctx, http.MethodPut, path, nil))
		}
		for _, path := range []string{"/users/a", "/orders/1", "/refunds", "/slow"} {
			require.Contains(t, e.logs.String(), fmt.Sprintf(`PUT %s with key "": the handler ran without using`, path))
		}
		require.Equal(t, 4, strings.Count(e.logs.String(), "without using its transaction"))
		require.Contains(t, last.Body.String(), "writes outside it may have been applied")
	})
}

func TestErasedResponseIsNotReplayedAsASuccess(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		e := b.serve(middlewareOn(b.open()).Wrap(creditAnd(decline)))
		require.Equal(t, 402, e.post(payment(0)).status)
		b.exec("UPDATE kvonce_inbox_messages SET result = NULL")
		e.post(payment(0)).requireProblem(t, 410, "ANSWER_GONE", "unknown")
		b.requireBalances(payment(0))
	})
}

func TestWritesAfterARollbackStatementDoNotCommitOnTheirOwn(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		e := b.serve(middlewareOn(b.open()).Wrap(responding(func(ctx context.Context) error {
			tx := repositoryOfSQL(sqlidempotent.Tx(ctx))
			_, _ = tx.exec(ctx, "rollback /* route='/back to it' */"), tx.credit(ctx, 0)
			return nil
		})))
		for range 3 {
			require.Equal(t, 503, e.post(payment(0)).status)
		}
		b.requireBalances()
	})
}

func TestTxKeepsPreparedStatementsInItsTransaction(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		const update = "UPDATE accounts SET balance = balance + 1000 WHERE id = 0"
		ofPool, err := b.db.Prepare(update)
		require.NoError(t, err)
		for _, result := range []error{errDeclined, nil} {
			b.serve(middlewareOn(b.open()).Wrap(responding(func(ctx context.Context) error {
				tx := sqlidempotent.Tx(ctx)
				own, err := tx.PrepareContext(ctx, update)
				if assert.NoError(t, err) {
					_, err = own.Exec()
					assert.NoError(t, err)
					_, err = tx.StmtContext(ctx, own).Exec()
					assert.NoError(t, err)
				}
				_, err = tx.StmtContext(ctx, ofPool).Exec()
				assert.NoError(t, err)
				return result
			}))).post(payment(0))
		}
		b.requireBalances(payment(0), payment(0), payment(0))
	})
}

func TestViolatedDeferredConstraintIsNoUnknownOutcome(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.SQLite}, func(t *testing.T, b *bank) {
		b.exec("CREATE TABLE cards (account integer REFERENCES accounts DEFERRABLE INITIALLY DEFERRED)")
		j := b.join(false)
		if b.Dialect == sqlinbox.SQLite {
			_, err := j.pool.Exec("PRAGMA foreign_keys = ON") // The pool has one connection.
			require.NoError(t, err)
		}
		got, logs := j.request(func(ctx context.Context) error { return j.repository.exec(ctx, "INSERT INTO cards VALUES (-1)") })
		got.requireProblem(t, 500, "INTERNAL", "refused")
		require.Contains(t, logs, "SET CONSTRAINTS")
	})
}

func TestRequestWithoutKeyCommitsWithAnUnreadPreparedRow(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		got := b.serve(middlewareOn(b.open()).Wrap(responding(func(ctx context.Context) error {
			stmt, err := sqlidempotent.Tx(ctx).PrepareContext(ctx, "UPDATE accounts SET balance = 5 WHERE id = 1 RETURNING id")
			if err != nil {
				return err
			}
			return stmt.QueryRow().Err()
		}))).putWithoutKey(payment(0))
		require.Equal(t, created, got)
	})
}
