//go:build cgo

package sqlitedriver

import (
	"database/sql/driver"

	"github.com/mattn/go-sqlite3"
)

const (
	// Name is the driver's name for sql.Open.
	Name = "sqlite3"
	// Cgo reports which of the two drivers is in use.
	Cgo = true
)

// New returns the driver, for tests that wrap its connections.
func New() driver.Driver { return &sqlite3.SQLiteDriver{} }
