// Package integration tests the SQL inbox, outbox and middleware on PostgreSQL, MariaDB and SQLite.
// It is a module of its own, so that kvonce's importers inherit none of its drivers. A server that
// is not installed is skipped. With KVONCE_TEST_MYSQL_SERVER=mysql, MySQL replaces MariaDB.
//
// SQLite always runs: on modernc.org/sqlite without cgo, and on mattn/go-sqlite3 with it, where the
// tag libsqlite3 links the system's library instead of compiling one.
package integration
