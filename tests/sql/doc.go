// Package integration tests package sqlinbox on PostgreSQL, MariaDB and SQLite. It is a module of
// its own, so that kvonce depends on no database driver. A database that is not installed is
// skipped. SQLite needs cgo, and the tag libsqlite3 links the system's library instead of compiling
// one. With KVONCE_TEST_MYSQL_SERVER=mysql, MySQL replaces MariaDB.
package integration
