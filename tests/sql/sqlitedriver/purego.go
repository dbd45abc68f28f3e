//go:build !cgo

package sqlitedriver

import (
	"database/sql/driver"

	"modernc.org/sqlite"
)

const (
	// Name is the driver's name for sql.Open.
	Name = "sqlite"
	// Cgo reports which of the two drivers is in use.
	Cgo = false
)

// New returns the driver, for tests that wrap its connections.
func New() driver.Driver { return &sqlite.Driver{} }
