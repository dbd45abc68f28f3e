// Package sqlinbox applies each message to a SQL database exactly once. It commits the message's
// key in the same transaction as the handler's changes, so it needs no kvonce cluster. It supports
// PostgreSQL, MySQL, MariaDB and SQLite through [database/sql], and imports no driver.
//
// [Inbox.Run] consumes from a broker, with the loop of [consume.Run], and [Inbox.RunBatch] commits
// several messages at a time. [Inbox.Process] applies one message from a receive loop that the caller
// owns, and [Inbox.Once] runs a function inside a transaction that the caller owns.
// Errors are of type [*consume.Error].
//
// [Inbox.Import] and [Inbox.Export] move a consumer's history into and out of the inbox.
//
// Only changes that are made through the transaction are covered. For calls to other services, use
// the cluster's inbox with client.WithExternal.
package sqlinbox
