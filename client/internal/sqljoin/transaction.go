// Package sqljoin lets a pool's statements find the transaction that their context carries, and share
// its one connection. See DESIGN.md.
package sqljoin

import (
	"context"
	"database/sql"
	"fmt"
	"sync/atomic"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// Tx is a transaction that the inbox has begun for a handler.
type Tx struct {
	db   sqldb.DB
	conn *sql.Conn
	tx   *sql.Tx
	// chosen is the inbox's option, and isolation also the database's default once that is known.
	configuredIsolation sql.IsolationLevel

	ended       chan struct{}
	committed   bool      // final once ended is closed
	afterCommit Callbacks // of a message's handler

	buffered atomic.Int64 // the bytes in all cursors
	reserved atomic.Bool  // see Reserve

	// turn is held for each statement, and guards the remaining fields.
	turn           chan struct{}
	handling       context.Context // of the outermost handler
	isolation      sql.IsolationLevel
	reader         Reader       // of the latest query
	savepoints     []*Savepoint // those that exist in the database, oldest first
	savepointCount int
	disconnect     func() // set by a native driver
	exposed        bool   // whether the handler has the native connection itself
	lostWrite      bool   // whether a rollback has undone a statement outside its savepoint
	// hiddenWrites is set once the handler has a prepared statement that may write without a turn.
	hiddenWrites bool
}

// New returns the shared form of tx. Call End after the commit or rollback.
func New(db sqldb.DB, conn *sql.Conn, tx *sql.Tx, isolation sql.IsolationLevel) *Tx {
	return &Tx{db: db, conn: conn, tx: tx, configuredIsolation: isolation, isolation: isolation,
		afterCommit: Callbacks{Warn: db.Warn}, ended: make(chan struct{}), turn: make(chan struct{}, 1)}
}

// End reports the outcome to the statements that have outlived their handler, and runs a message's
// callbacks after a commit. They may need the connection, so release it first.
func (t *Tx) End(committed bool) {
	t.committed = committed
	close(t.ended)
	if committed {
		t.afterCommit.Run()
	}
}

// Raw is like [sql.Conn.Raw]. A panic in f leaves the connection open, because closing it would wait
// for the transaction.
func (t *Tx) Raw(f func(driverConn any) error) (err error) {
	var panicked any
	if rawErr := t.conn.Raw(func(driverConn any) error {
		returned := false
		defer func() {
			panicked = recover()
			if !returned && panicked == nil {
				go t.abort() // f has exited its goroutine, so Raw will wait for the end of the transaction.
			}
		}()
		err = f(driverConn)
		returned = true
		return nil
	}); rawErr != nil {
		return sql.ErrTxDone
	}
	if panicked != nil {
		panic(panicked)
	}
	return err
}

// SetDisconnect sets the function with which [Scope.Abandon] closes the connection. Call it in an [Action].
func (t *Tx) SetDisconnect(f func()) { t.disconnect = f }

// Expose records that the handler can use the connection without a turn. Call it in an [Action].
func (t *Tx) Expose() { t.exposed = true }

// abort rolls back, so that later statements fail instead of committing on their own.
func (t *Tx) abort() { _ = t.tx.Rollback() } // The inbox's next statement reports it.

// exec runs one of this package's statements, while the caller has the turn.
func (t *Tx) exec(statement string) error {
	_, err := t.tx.ExecContext(t.handling, statement)
	return err
}

// Failure returns the error for a statement that did not run.
func Failure(cause error, format string, args ...any) error {
	return &consume.Error{Op: "sql join", Code: "INVALID_ARGUMENT", Outcome: consume.NotApplied,
		Message: fmt.Sprintf(format, args...), Cause: cause}
}
