package transfers

import (
	"database/sql"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/broker/sqlinboxtest/sqlitedriver"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

func startRabbitMQ(t *testing.T) broker {
	server := brokerserver.StartRabbitMQ(t)
	createQueues(t, rabbitdriver.InOrder(conformance.Driver{Addr: server.Addr}))
	server.Restart() // A crash can lose a queue that was just declared.
	return broker{RabbitMQ: server.Addr, kill: func(func()) { server.Crash() }}
}

func startKafka(t *testing.T) broker {
	cluster := kafkadriver.NewApache(t, 3)
	createQueues(t, cluster.Driver())
	return broker{Kafka: cluster.Seeds(), kill: func(whileDown func()) {
		restart := cluster.KillLeader(t, "credit")
		whileDown()
		restart()
	}}
}

func createQueues(t *testing.T, driver conformance.Driver) {
	driver.NewQueue(t, "debit")
	driver.NewQueue(t, "credit")
}

// database belongs to one of the two services.
type database struct {
	Dialect     sqlinbox.Dialect
	Driver, DSN string
	faults      map[string]func() error
	db          *sql.DB
}

var databases = map[string]func(*testing.T) database{
	"postgres": func(t *testing.T) database {
		pair, err := sqlserver.StartPair()
		own(t, pair, err)
		return database{Dialect: sqlinbox.Postgres, Driver: "pgx", DSN: pair.PostgresDSN(), faults: map[string]func() error{
			"crash": pair.RestartPrimary,
			"failover": func() error { // It loses commits that the restarted primary has shown.
				pair.LoseStandby()
				time.Sleep(300 * time.Millisecond)
				err := pair.RestartPrimary()
				time.Sleep(2 * time.Second)
				return errors.Join(err, pair.FailOver())
			},
		}}
	},
	"pgbouncer": func(t *testing.T) database {
		server, err := sqlserver.StartPostgres()
		own(t, server, err)
		pooler, err := sqlserver.StartPgBouncer(server)
		own(t, pooler, err)
		return database{Dialect: sqlinbox.Postgres, Driver: "pgx", DSN: pooler.PostgresDSN() + " default_query_exec_mode=exec",
			faults: map[string]func() error{"crash": crash(server), "pooler crash": crash(pooler)}}
	},
	"mysql": func(t *testing.T) database {
		server, err := sqlserver.StartSelected()
		own(t, server, err)
		return database{Dialect: sqlinbox.MySQL, Driver: "mysql", DSN: "root@unix(" + server.Socket() + ")/mysql",
			faults: map[string]func() error{"crash": crash(server)}}
	},
	"sqlite": func(t *testing.T) database {
		return database{Dialect: sqlinbox.SQLite, Driver: sqlitedriver.Name,
			DSN: filepath.Join(t.TempDir(), "bank") + "?_journal_mode=WAL&_busy_timeout=10000"}
	},
}

func own(t *testing.T, server io.Closer, err error) {
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
}

func crash(server *sqlserver.Server) func() error {
	return func() error {
		server.Kill()
		return server.Start()
	}
}

func (d database) withTables(t *testing.T) database {
	var err error
	d.db, err = sql.Open(d.Driver, d.DSN)
	own(t, d.db, err)
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), d.db, d.Dialect))
	require.NoError(t, sqloutbox.CreateSchema(t.Context(), d.db, d.Dialect))
	statements := []string{"CREATE TABLE accounts (id integer PRIMARY KEY, cents bigint, entries bigint)",
		"CREATE TABLE entries (account bigint, cents bigint, place bigint, attempt bigint)"}
	for id := range accounts {
		statements = append(statements, fmt.Sprintf("INSERT INTO accounts VALUES (%d, 0, 0)", id))
	}
	for _, statement := range statements {
		_, err := d.db.Exec(statement)
		require.NoError(t, err)
	}
	return d
}

// number returns the result of a query, and waits for the database if necessary.
func (d database) number(t *testing.T, query string) (n int64) {
	require.Eventually(t, func() bool { return d.db.QueryRow(query).Scan(&n) == nil }, patience, 10*time.Millisecond, query)
	return n
}

func (d database) entries(t *testing.T) (entries []entry) {
	rows, err := d.db.Query("SELECT * FROM entries ORDER BY cents")
	require.NoError(t, err)
	defer rows.Close()
	for rows.Next() {
		var e entry
		require.NoError(t, rows.Scan(&e.Account, &e.Cents, &e.Position, &e.Attempt))
		entries = append(entries, e)
	}
	require.NoError(t, rows.Err())
	return entries
}
