// Package sqljoin lets a handler's statements on a pool run in the inbox's transaction.
//
// A handler's writes must commit together with the inbox's record of the message, but existing code
// takes a pool, not a transaction. So the handler's context carries the transaction, and a wrapper
// of the pool sends each statement there. All of the handler's goroutines then share one
// connection, and its own transactions become savepoints. DESIGN.md has the rules.
package sqljoin

import (
	"context"
	"database/sql"
	"fmt"
	"sync/atomic"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// Tx is a transaction that the inbox has begun for a handler, with the state that the handler's
// statements need to share it. The inbox commits or rolls it back.
type Tx struct {
	db   sqldb.DB
	conn *sql.Conn // the connection of tx
	tx   *sql.Tx
	// configuredIsolation is the level that the application gave the inbox. It never changes.
	configuredIsolation sql.IsolationLevel

	// ended is closed after the commit or rollback. Read committed only after that.
	ended     chan struct{}
	committed bool
	// afterCommit holds the functions that a message's handler has registered to run after the
	// commit.
	afterCommit Callbacks

	// buffered is the size in bytes of the unread rows that queries have moved into memory, in
	// order to free the connection for another statement.
	buffered atomic.Int64
	// reserved is set while a caller of [Reserve] has the connection to itself.
	reserved atomic.Bool

	// turn is the lock on the connection, which runs one statement at a time. It is a channel so
	// that a wait can be cancelled: a send locks it, and a receive unlocks it. It guards the
	// remaining fields.
	turn chan struct{}
	// handling is done when the statements of the outermost handler must be interrupted.
	handling context.Context
	// isolation is the level in effect. It is LevelDefault until the database has been asked for
	// it, unless one was configured.
	isolation sql.IsolationLevel
	// reader has the rows of the latest query, which may still occupy the connection. It may be
	// nil.
	reader Reader
	// savepoints are those that exist in the database, oldest first.
	savepoints []*Savepoint
	// savepointCount counts all that were ever created, and makes their names unique.
	savepointCount int
	// lostWrite reports that a rollback to a savepoint has also undone a write that did not belong
	// to it. The transaction must then not commit.
	lostWrite bool
	// hiddenWrites reports that the handler has a prepared statement that may write without taking
	// the lock. Any later savepoint may then cover a write that this package has not seen.
	hiddenWrites bool
	// disconnect closes the network connection. It is nil unless the handler has used a driver's
	// own API, such as that of pgx, which database/sql cannot interrupt.
	disconnect func()
	// exposed reports that the handler holds the driver's connection, and can use it without the
	// lock.
	exposed bool
}

// New prepares tx, which runs on conn, for sharing. Call [Tx.End] after the commit or rollback.
func New(db sqldb.DB, conn *sql.Conn, tx *sql.Tx, isolation sql.IsolationLevel) *Tx {
	return &Tx{
		db:                  db,
		conn:                conn,
		tx:                  tx,
		configuredIsolation: isolation,
		ended:               make(chan struct{}),
		afterCommit:         Callbacks{Warn: db.Warn},
		turn:                make(chan struct{}, 1),
		isolation:           isolation,
	}
}

// End reports the outcome to the statements that have outlived their handler, and runs the
// handler's callbacks after a commit. Both may need a connection of the pool, so release this one
// first.
func (t *Tx) End(committed bool) {
	t.committed = committed
	close(t.ended)
	if committed {
		t.afterCommit.Run()
	}
}

// Raw calls f with the driver's connection, like [sql.Conn.Raw].
//
// That method closes the connection if its function does not return normally. Closing waits for the
// transaction to end, which in turn waits for the handler. To avoid that deadlock, Raw hides f's
// error and panic from it, and passes them on afterwards.
func (t *Tx) Raw(f func(driverConn any) error) error {
	var err error
	var panicked any
	connErr := t.conn.Raw(func(driverConn any) error {
		returned := false
		defer func() {
			panicked = recover()
			calledGoexit := !returned && panicked == nil
			if calledGoexit { // That cannot be hidden, so end the transaction for which the close will wait.
				go t.abort()
			}
		}()
		err = f(driverConn)
		returned = true
		return nil
	})
	if connErr != nil { // The connection was released, so f has not run.
		return sql.ErrTxDone
	}
	if panicked != nil {
		panic(panicked)
	}
	return err
}

// SetDisconnect sets the function with which [Scope.Abandon] closes the connection of a handler
// that is still running. Call it in an [Action], which holds the lock.
func (t *Tx) SetDisconnect(f func()) { t.disconnect = f }

// Expose records that the handler holds the driver's connection, so that [Scope.Abandon] waits for
// the handler before a rollback. Call it in an [Action], which holds the lock.
func (t *Tx) Expose() { t.exposed = true }

// abort rolls back, so that later statements fail instead of committing on their own.
func (t *Tx) abort() {
	_ = t.tx.Rollback() // The inbox's next statement reports that the transaction has ended.
}

// exec runs one of this package's own statements, such as SAVEPOINT. The caller must hold the lock.
func (t *Tx) exec(statement string) error {
	_, err := t.tx.ExecContext(t.handling, statement)
	return err
}

// Failure returns the error for a statement that did not run.
func Failure(cause error, format string, args ...any) error {
	return &consume.Error{
		Op:      "sql join",
		Code:    "INVALID_ARGUMENT",
		Outcome: consume.NotApplied,
		Message: fmt.Sprintf(format, args...),
		Cause:   cause,
	}
}
