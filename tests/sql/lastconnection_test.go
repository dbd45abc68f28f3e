package integration

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

const (
	smallPool = 4
	// manyMessages is enough to fill smallPool several times.
	manyMessages = 4 * smallPool
)

// onEachSmallPool runs a test with each way to limit a pool to smallPool connections.
func onEachSmallPool(t *testing.T, test func(*testing.T, *bank, *sql.DB)) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) { test(t, b, b.poolOf(smallPool)) })
	t.Run("pool_max_conns", func(t *testing.T) {
		onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
			test(t, b, b.openFromPool(fmt.Sprint("pool_max_conns=", smallPool)))
		})
	})
	t.Run("kvpgx.Join", func(t *testing.T) {
		onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
			config := b.poolConfig()
			config.MaxConns = smallPool
			pool, err := pgxpool.NewWithConfig(t.Context(), config)
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			db := b.closing(stdlib.OpenDBFromPool(pool))
			kvpgx.Join(pool, db)
			test(t, b, db)
		})
	})
}

// auditor writes through the plain pool while its handler holds a transaction.
type auditor struct {
	bank             *bank
	pool             *sql.DB
	started, running atomic.Int64
}

func (b *bank) newAuditor(pool *sql.DB) *auditor {
	b.exec("CREATE TABLE audit (note integer)")
	return &auditor{bank: b, pool: pool}
}

// audit lets the first handlers wait for each other, so that they hold all connections but one.
func (a *auditor) audit(ctx context.Context) error {
	defer a.running.Add(-1)
	if !assert.Less(a.bank.t, a.running.Add(1), int64(smallPool), "the handlers hold every connection") {
		return nil
	}
	a.started.Add(1)
	a.bank.awaitCount(&a.started, smallPool-1)
	_, err := a.pool.ExecContext(ctx, "INSERT INTO audit VALUES (1)")
	return err
}

func (a *auditor) handle(ctx context.Context, _ *sql.Tx, _ consume.Message) ([]byte, error) {
	return nil, a.audit(ctx)
}

func (a *auditor) requireRows(rows int) {
	require.EqualValues(a.bank.t, rows, a.bank.number("SELECT COUNT(*) FROM audit"))
	require.EqualValues(a.bank.t, rows, a.bank.rows("messages"))
}

func TestRunLeavesAConnectionForHandlersThatUseThePool(t *testing.T) {
	onEachSmallPool(t, func(t *testing.T, b *bank, pool *sql.DB) {
		a := b.newAuditor(pool)
		b.consume(b.openOn(pool), newQueue(payments(manyMessages)...), a.handle)
		a.requireRows(manyMessages)
	})
}

func TestInboxesAndMiddlewareOnOnePoolLeaveAConnectionTogether(t *testing.T) {
	onEachSmallPool(t, func(t *testing.T, b *bank, pool *sql.DB) {
		a := b.newAuditor(pool)
		inboxes := []*sqlinbox.Inbox{b.openOn(pool), b.openOn(pool)}
		e := b.serve(middlewareOn(b.openOn(pool)).Wrap(responding(a.audit)))
		var callers sync.WaitGroup
		for i, m := range payments(manyMessages) {
			callers.Go(func() { assert.NoError(t, inboxes[i%len(inboxes)].Apply(t.Context(), m, a.audit)) })
			callers.Go(func() { assert.Equal(t, created, e.post(m)) })
		}
		callers.Wait()
		a.requireRows(2 * manyMessages)
	})
}

func TestMessageHandlerCanPassARequestToTheMiddleware(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		pool := b.poolOf(2)
		router := middlewareOn(b.openOn(pool)).Wrap(creditAnd(respondCreated))
		m, response := payment(0), httptest.NewRecorder()
		err := b.openOn(pool).Apply(t.Context(), m, func(ctx context.Context) error {
			request := httptest.NewRequestWithContext(ctx, http.MethodPost, "/credits", bytes.NewReader(m.Body))
			request.Header.Set("Idempotency-Key", m.Key)
			router.ServeHTTP(response, request)
			return nil
		})
		require.NoError(t, err)
		require.Equal(t, http.StatusCreated, response.Code, response.Body.String())
		b.requireBalances(m)
	})
}

func TestPoolOfOneRunsAHandler(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.consume(b.openOn(b.poolOf(1)), newQueue(payments(manyMessages)...), credit)
		b.requireBalances(payments(manyMessages)...)
	})
}
