package sqlidempotent

import (
	"database/sql"

	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// Join returns a database for repositories and ORMs to use in place of pool, on which the inbox is
// open. A statement runs in the transaction that its context carries for pool, and otherwise in pool.
// That transaction is a request's, or a message's in [sqlinbox.Inbox.Process], Run, RunBatch or Replay.
//
//   - A statement without the handler's context escapes the transaction.
//   - BeginTx creates a savepoint, so its Commit is undone if the handler then fails. It ignores
//     ReadOnly, and fails for a stronger isolation level than that of [sqlinbox.WithIsolation]. If its
//     rollback would undo a write that was made outside it, the handler's transaction cannot commit.
//   - Locks and SET LOCAL outlast that savepoint, until the handler's commit. A deferred constraint
//     fails only in that commit, unless you run SET CONSTRAINTS ALL IMMEDIATE.
//   - If a statement's context ends while it runs, the driver closes the connection, so the handler
//     cannot commit. After a cancellation, the statement first gets 1 s to finish.
//   - Goroutines take turns, and their writes wait for each other's open transactions. A statement
//     buffers the unread rows of an earlier query, up to 32 MiB. Buffered rows lack the
//     conversions that a driver adds in Go 1.27, such as pgx's arrays.
//   - A session lock, such as pg_advisory_lock or GET_LOCK, fails the attempt.
//   - So does a write that cannot join: in a handler of [sqlinbox.Inbox.Once], or if the handler's
//     inbox has the same database through another *sql.DB than pool.
//   - After the handler has returned, a statement waits for the outcome. It runs in pool after a
//     commit, and otherwise fails. Use pool itself for work that must survive a rollback.
//
// Call Join once, at startup. Set the limits on pool, which closing the result leaves open. Use
// pool for Stats and Conn.Raw too.
func Join(pool *sql.DB) *sql.DB { return sqljoin.Open(pool) }
