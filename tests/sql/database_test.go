package integration

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var (
	serverDialects = []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.MySQL}
	allDialects    = []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.MySQL, sqlinbox.SQLite}

	// Each server starts when the first test needs it, and is shared by all tests.
	sharedServers = map[sqlinbox.Dialect]func() (*sqlserver.Server, error){
		sqlinbox.Postgres: shared(func() (*sqlserver.Server, error) { return sqlserver.StartPostgres("deadlock_timeout=50ms") }),
		sqlinbox.MySQL:    shared(func() (*sqlserver.Server, error) { return sqlserver.StartSelected() }),
	}
	started   = make(chan *sqlserver.Server, 2)
	databases atomic.Int64
)

func shared(start func() (*sqlserver.Server, error)) func() (*sqlserver.Server, error) {
	return sync.OnceValues(func() (*sqlserver.Server, error) {
		s, err := start()
		if err == nil {
			started <- s
		}
		return s, err
	})
}

func TestMain(m *testing.M) {
	if settings := os.Getenv(workerVariable); settings != "" {
		log.Fatal(runCrashingWorker(settings))
	}
	m.Run()
	for len(started) > 0 {
		if err := (<-started).Close(); err != nil {
			log.Fatal(err)
		}
	}
}

// skipWithoutDatabase skips a test if none of the databases is installed. Go would otherwise report
// a pass for a test whose subtests all skip.
func skipWithoutDatabase(t *testing.T, dialects []sqlinbox.Dialect) {
	t.Helper()
	missing := map[sqlinbox.Dialect]error{
		sqlinbox.Postgres: sqlserver.CheckPostgres(),
		sqlinbox.MySQL:    sqlserver.CheckSelected(),
	}
	if !slices.ContainsFunc(dialects, func(d sqlinbox.Dialect) bool { return missing[d] == nil }) {
		t.Skip(missing[dialects[0]])
	}
}

// address is what a process needs to connect to a test's database.
type address struct {
	Dialect sqlinbox.Dialect
	// Path is a directory for PostgreSQL, a socket for MariaDB and a file for SQLite. Name is the
	// schema or database.
	Path, Name string
	// Restricted connects with fewer permissions, and Impatient with a short lock timeout.
	Restricted, Impatient bool
	// FoundRows makes MariaDB report matched instead of changed rows, as Django does.
	FoundRows bool
	// Durable makes SQLite call fsync, and Plain connects without the means to cut a connection.
	Durable, Plain bool
}

func (a address) dial(ctx context.Context, network, path string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, path)
	if err != nil || a.Plain {
		return conn, err
	}
	return &cuttableConn{Conn: conn}, nil
}

func (a address) connector() (driver.Connector, error) {
	switch a.Dialect {
	case sqlinbox.Postgres:
		config, err := pgx.ParseConfig(fmt.Sprintf(
			"host=%s port=5432 sslmode=disable dbname=postgres user=%s search_path=%s application_name=%[3]s lock_timeout=%s",
			a.Path, choose(a.Restricted, a.Name, "postgres"), a.Name, choose(a.Impatient, "10ms", "0")))
		if err != nil {
			return nil, err
		}
		config.DialFunc = a.dial
		return stdlib.GetConnector(*config), nil
	case sqlinbox.MySQL:
		config := mysql.NewConfig()
		config.Net, config.Addr, config.DBName, config.User = "unix", a.Path, a.Name, choose(a.Restricted, a.Name, "root")
		config.Params = map[string]string{"innodb_lock_wait_timeout": choose(a.Impatient, "0", "120")}
		config.ClientFoundRows, config.DialFunc, config.Logger = a.FoundRows, a.dial, &mysql.NopLogger{}
		return mysql.NewConnector(config)
	}
	return sqliteConnector(fmt.Sprintf("file:%s?_journal_mode=WAL&_foreign_keys=1&_sync=%s&_busy_timeout=%s&_query_only=%t",
		a.Path, choose(a.Durable, "FULL", "OFF"), choose(a.Impatient, "10", "60000"), a.Restricted)), nil
}

func choose(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
}

// database is one test's empty database.
type database struct {
	address
	t      testing.TB
	server *sqlserver.Server // nil for SQLite
	db     *sql.DB
}

func newDatabase(t testing.TB, dialect sqlinbox.Dialect, start func() (*sqlserver.Server, error)) *database {
	d := &database{t: t, address: address{Dialect: dialect}}
	name := fmt.Sprint("test", databases.Add(1))
	if dialect == sqlinbox.SQLite {
		d.Path = sqlserver.SQLitePath(t, name)
		d.db = d.connect(d.address)
		require.NoError(t, d.db.Ping())
		return d
	}
	var err error
	if d.server, err = start(); errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	d.Path, d.Name = choose(dialect == sqlinbox.Postgres, d.server.Dir, d.server.Socket()), "mysql"
	d.db = d.connect(d.address)
	d.exec("CREATE SCHEMA " + name)
	require.NoError(t, d.db.Close())
	d.Name = name
	d.db = d.connect(d.address)
	return d
}

// connect returns a new pool, as another process would have.
func (d *database) connect(a address) *sql.DB {
	connector, err := a.connector()
	require.NoError(d.t, err)
	db := sql.OpenDB(connector)
	db.SetMaxIdleConns(32)
	return d.closing(db)
}

// closing closes db when the test ends.
func (d *database) closing(db *sql.DB) *sql.DB {
	d.t.Cleanup(func() { db.Close() })
	return db
}

func (d *database) exec(statements ...string) {
	d.t.Helper()
	for _, statement := range statements {
		_, err := d.db.Exec(statement)
		require.NoError(d.t, err, statement)
	}
}

func (d *database) number(query string) (n int64) {
	d.t.Helper()
	require.NoError(d.t, d.db.QueryRow(query).Scan(&n), query)
	return n
}

// table returns the rows of a query as text. NULL is "NULL".
func (d *database) table(query string) (table [][]string) {
	d.t.Helper()
	rows, err := d.db.Query(query)
	require.NoError(d.t, err, query)
	defer rows.Close()
	columns, err := rows.Columns()
	require.NoError(d.t, err)
	for rows.Next() {
		var values []any
		for range columns {
			values = append(values, new(sql.NullString))
		}
		require.NoError(d.t, rows.Scan(values...))
		var row []string
		for _, value := range values {
			text := value.(*sql.NullString)
			row = append(row, choose(text.Valid, text.String, "NULL"))
		}
		table = append(table, row)
	}
	require.NoError(d.t, rows.Err())
	return table
}

func (d *database) begin() *sql.Tx {
	tx, err := d.db.Begin()
	require.NoError(d.t, err)
	d.t.Cleanup(func() { _ = tx.Rollback() })
	return tx
}
