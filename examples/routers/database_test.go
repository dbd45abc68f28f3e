package routers

import (
	"database/sql"
	"errors"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// database holds the shop's charges, and the keys of its SQL middleware.
type database struct {
	db     *sql.DB
	keys   sqlidempotent.Middleware
	joined executor // for the shop
}

func newDatabase(t *testing.T, dialect sqlinbox.Dialect) database {
	db, err := sql.Open(dataSource(t, dialect))
	require.NoError(t, err)
	return setUpDatabase(t, db, dialect)
}

func newJoinedDatabase(t *testing.T, dialect sqlinbox.Dialect) database {
	d := newDatabase(t, dialect)
	joined := sqlidempotent.Join(d.db)
	t.Cleanup(func() { joined.Close() })
	d.joined = executorOf(joined.ExecContext)
	return d
}

func newPgxDatabase(t *testing.T) database {
	_, dsn := dataSource(t, sqlinbox.Postgres)
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	d := setUpDatabase(t, stdlib.OpenDBFromPool(pool), sqlinbox.Postgres)
	d.joined = executorOf(kvpgx.Join(pool, d.db).Exec)
	return d
}

func setUpDatabase(t *testing.T, db *sql.DB, dialect sqlinbox.Dialect) database {
	t.Cleanup(func() { db.Close() })
	_, err := db.Exec("CREATE TABLE charges (cents integer)")
	require.NoError(t, err)
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), db, dialect))
	inbox, err := sqlinbox.Open(t.Context(), db, dialect, "shop")
	require.NoError(t, err)
	return database{db: db, keys: sqlidempotent.Middleware{Inbox: inbox, Principal: userOf, Wait: time.Minute}}
}

func dataSource(t *testing.T, dialect sqlinbox.Dialect) (driver, dsn string) {
	switch dialect {
	case sqlinbox.Postgres:
		return "pgx", startServer(t, sqlserver.StartPostgres).PostgresDSN()
	case sqlinbox.MySQL:
		return "mysql", "root@unix(" + startServer(t, sqlserver.StartSelected).Socket() + ")/mysql"
	default:
		const settings = "?_journal_mode=WAL&_sync=FULL&_busy_timeout=60000&_txlock=immediate"
		return "sqlite", sqlserver.SQLitePath(t, "shop.db") + settings
	}
}

func startServer(t *testing.T, start func(...string) (*sqlserver.Server, error)) *sqlserver.Server {
	slow.Test(t)
	server, err := start()
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { server.Close() })
	return server
}

func (d database) charges(t *testing.T) (rows int) {
	require.NoError(t, d.db.QueryRow("SELECT COUNT(*) FROM charges").Scan(&rows))
	return rows
}
