// Package sqlitedriver registers the tests' SQLite driver: github.com/mattn/go-sqlite3 with cgo, and
// modernc.org/sqlite without. Both accept the DSN parameters that the tests use, such as
// _journal_mode, _sync and _busy_timeout.
package sqlitedriver
