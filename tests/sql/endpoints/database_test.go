package endpoints

import (
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/sqlitedriver"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var dialects = []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.MySQL, sqlinbox.SQLite}

// address is what a process needs to connect to a database.
type address struct {
	Dialect     sqlinbox.Dialect
	Driver, DSN string
}

// bind converts a statement's question marks to the dialect's placeholders.
func (a address) bind(statement string) string {
	for i := 1; a.Dialect == sqlinbox.Postgres && strings.Contains(statement, "?"); i++ {
		statement = strings.Replace(statement, "?", fmt.Sprint("$", i), 1)
	}
	return statement
}

// through returns the address of the same server behind a proxy.
func (a address) through(proxy string) address {
	if a.Dialect == sqlinbox.Postgres {
		a.DSN = "postgresql://postgres@" + proxy + "/postgres?sslmode=disable"
	} else {
		a.DSN = "root@tcp(" + proxy + ")/mysql"
	}
	return a
}

// database has the inbox's tables. SQLite has no server and no socket.
type database struct {
	address
	db     *sql.DB
	server *sqlserver.Server
	socket string
}

// startDatabase passes the settings to the server.
func startDatabase(t testing.TB, dialect sqlinbox.Dialect, settings ...string) *database {
	d := &database{}
	switch dialect {
	case sqlinbox.Postgres:
		d.server = startServer(t, sqlserver.StartPostgres, settings)
		d.socket = filepath.Join(d.server.Dir, ".s.PGSQL.5432")
		d.address = address{dialect, "pgx", d.server.PostgresDSN()}
	case sqlinbox.MySQL:
		d.server = startServer(t, sqlserver.StartSelected, settings)
		d.socket = d.server.Socket()
		d.address = address{dialect, "mysql", "root@unix(" + d.socket + ")/mysql"}
	default:
		file := filepath.Join(t.TempDir(), "bank")
		d.address = address{dialect, sqlitedriver.Name, file + "?_journal_mode=WAL&_sync=FULL&_busy_timeout=10000"}
	}
	var err error
	d.db, err = sql.Open(d.Driver, d.DSN)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, d.db.Close()) })
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), d.db, dialect))
	return d
}

func startServer(t testing.TB, start func(...string) (*sqlserver.Server, error), settings []string) *sqlserver.Server {
	server, err := start(settings...)
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, server.Close()) })
	return server
}

func (d *database) exec(t testing.TB, statement string) {
	_, err := d.db.Exec(statement)
	require.NoError(t, err, statement)
}

func (d *database) createAccounts(t testing.TB, count int) {
	rows := make([]string, count)
	for id := range rows {
		rows[id] = fmt.Sprintf("(%d, 0)", id)
	}
	d.exec(t, "CREATE TABLE accounts (id integer PRIMARY KEY, cents bigint)")
	d.exec(t, "INSERT INTO accounts VALUES "+strings.Join(rows, ", "))
}

// column returns the values of a query that selects one column.
func column[T any](t testing.TB, d *database, query string) (values []T) {
	rows, err := d.db.Query(query)
	require.NoError(t, err, query)
	defer rows.Close()
	for rows.Next() {
		var value T
		require.NoError(t, rows.Scan(&value))
		values = append(values, value)
	}
	require.NoError(t, rows.Err())
	return values
}
