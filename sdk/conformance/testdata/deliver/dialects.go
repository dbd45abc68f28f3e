package main

import (
	"os"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/mattn/go-sqlite3"

	"github.com/kvonce/kvonce/client/sqlinbox"
)

// This file is optional, because its drivers need cgo and the module in tests/sql.
func init() {
	dialect, dsn = sqlinbox.Dialect(os.Getenv("KVONCE_TEST_DIALECT")), os.Getenv("KVONCE_TEST_DSN")
	driver = map[sqlinbox.Dialect]string{"postgres": "pgx", "mysql": "mysql", "sqlite": "sqlite3"}[dialect]
}
