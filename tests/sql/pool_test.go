package integration

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

var onlyPostgres = []sqlinbox.Dialect{sqlinbox.Postgres}

func (b *bank) poolConfig(settings ...string) *pgxpool.Config {
	config, err := pgxpool.ParseConfig(
		fmt.Sprintf("%s search_path=%s %s", b.server.PostgresDSN(), b.Name, strings.Join(settings, " ")))
	require.NoError(b.t, err)
	return config
}

func (b *bank) openFromPool(settings ...string) *sql.DB {
	pool, err := pgxpool.NewWithConfig(b.t.Context(), b.poolConfig(settings...))
	require.NoError(b.t, err)
	b.t.Cleanup(pool.Close)
	return b.closing(stdlib.OpenDBFromPool(pool))
}

// The guide says to leave the idle connections to pgx's pool, whose size then limits the handlers.
func TestPgxPoolWithFewerConnectionsThanHandlers(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		b.consume(b.openOn(b.openFromPool("pool_max_conns=4")), newQueue(payments(40)...), credit)
		b.requireBalances(payments(40)...)
	})
}

// A delivery waits for pgx's pool, whose only connection then becomes idle in database/sql.
func TestPgxPoolWithIdleConnectionsDoesNotHang(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		db, q := b.openFromPool("pool_max_conns=1"), newQueue(payments(2)...)
		db.SetMaxIdleConns(16)
		inbox := b.openOn(db)
		held, err := db.Conn(t.Context())
		require.NoError(t, err)
		defer held.Close()
		b.start(inbox, q, credit)
		b.await("a waiting delivery", func() bool { return db.Stats().OpenConnections >= 3 })
		require.NoError(t, held.Close())
		b.await("the acknowledgements", q.drained)
		b.requireBalances(payments(2)...)
	})
}

func TestPgxPoolDiscardsAConnectionToADemotedServer(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		db := b.openFromPool("pool_max_conns=1")
		inbox, q := b.openOn(db), newQueue(payment(0))
		_, err := db.Exec("SET default_transaction_read_only = on")
		require.NoError(t, err)
		b.start(inbox, q, credit)
		b.await("the acknowledgement", func() bool { return q.drained() || b.observed("unavailable") > 3 })
		b.requireBalances(payment(0))
	})
}

// A pooler such as PgBouncer runs each transaction on any server connection, which may lack the
// client's prepared statements, or have them already.
func TestErrorBehindAConnectionPoolerHasARemedy(t *testing.T) {
	const remedy = "default_query_exec_mode=exec"
	require.Contains(t, doctest.Read(t, "docs/operations/sql-inbox.md"), remedy)
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		first, second := b.openFromPool("pool_max_conns=1"), b.openFromPool("pool_max_conns=1")
		inbox := b.openOn(second)
		b.openOn(first)
		tx, err := first.Begin()
		require.NoError(t, err)
		_, err = inbox.Once(t.Context(), tx, payment(0), credit)
		require.NoError(t, errors.Join(err, tx.Commit()))
		var name string
		require.NoError(t, first.QueryRow(
			"SELECT name FROM pg_prepared_statements WHERE statement ~ '^INSERT INTO kvonce_inbox_messages AS'").Scan(&name))
		_, err = second.Exec("PREPARE " + name + " AS SELECT 1")
		require.NoError(t, err)
		err = inbox.Run(t.Context(), newQueue(payment(1)), credit)
		require.ErrorContains(t, err, "42P05")
		require.ErrorContains(t, err, remedy)

		_, err = first.Exec("DEALLOCATE ALL")
		require.NoError(t, err)
		_, err = sqlinbox.Open(t.Context(), first, b.Dialect, consumer)
		require.ErrorContains(t, err, "26000")
		require.ErrorContains(t, err, remedy)

		db, q := b.openFromPool("pool_max_conns=1", remedy), newQueue()
		q.redelivered = true
		q.publish(payment(0), ordered(1, "account", 1), payment(2))
		var failure sync.Once
		b.consume(b.openOn(db), q, creditThen(func(*sql.Tx, client.Message) (err error) {
			failure.Do(func() { err = client.RetryLater(nil) })
			return err
		}))
		b.requireBalances(payments(3)...)
		require.NoError(t, db.QueryRow("SELECT COUNT(*) FROM pg_prepared_statements").Scan(&name))
		require.Equal(t, "0", name)
	})
}
