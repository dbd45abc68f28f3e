package relayprocess

import (
	"fmt"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/sqlitedriver"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// Address locates a database. Servers listen on loopback, because the JDBC drivers need TCP.
type Address struct {
	Dialect sqloutbox.Dialect
	Port    int
	Name    string // the database, or SQLite's file
}

// StartServer starts a server for the address. It counts the rows that are read from each table.
func (a Address) StartServer() (*sqlserver.Server, error) {
	port := fmt.Sprint("port=", a.Port)
	if a.Dialect == sqloutbox.Postgres {
		return sqlserver.StartPostgres("listen_addresses=127.0.0.1", port)
	}
	settings := []string{"skip-networking=0", "bind-address=127.0.0.1", port}
	if !sqlserver.MySQLSelected() {
		settings = append(settings, "userstat=1", "innodb-flush-log-at-trx-commit=2", "innodb-flush-method=nosync",
			"debug-no-sync", "innodb-log-file-size=32M", "innodb-file-per-table=0")
	}
	return sqlserver.StartSelected(settings...)
}

// DataSource returns the arguments of sql.Open.
func (a Address) DataSource() (driver, dsn string) {
	switch a.Dialect {
	case sqloutbox.Postgres:
		return "pgx", fmt.Sprintf("postgresql://postgres@127.0.0.1:%d/%s?sslmode=disable&application_name=test", a.Port, a.Name)
	case sqloutbox.MySQL:
		return "mysql", fmt.Sprintf("root@tcp(127.0.0.1:%d)/%s?multiStatements=true", a.Port, a.Name)
	}
	return sqlitedriver.Name, a.Name + "?_journal_mode=WAL&_sync=OFF&_busy_timeout=60000"
}
