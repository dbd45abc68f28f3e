// Package sqldb contains what the SQL inbox and outbox share: transactions, the classification of
// errors, named statements and the creation of tables.
package sqldb

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"log/slog"
	"strings"
	"sync"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// The dialects.
const (
	Postgres = "postgres"
	MySQL    = "mysql"
	SQLite   = "sqlite"
)

// DB is a database of a known dialect.
type DB struct {
	Pool         *sql.DB
	Dialect      string
	Op           string // names the caller in errors
	stalls       *stalls
	warned       *sync.Map
	identities   *identities
	slots        *handlerSlots
	throttledLog *logthrottle.Logger
}

// New returns the database of one inbox or outbox.
func New(pool *sql.DB, dialect, op string, logger *slog.Logger) DB {
	pool = PoolOf(pool)
	return DB{Pool: pool, Dialect: dialect, Op: op, stalls: &stalls{pool: pool, logger: logger}, warned: new(sync.Map),
		identities: new(identities), slots: slotsOf(pool), throttledLog: &logthrottle.Logger{Unthrottled: logger}}
}

// Warn logs a formatted warning.
func (d DB) Warn(format string, args ...any) { d.stalls.logger.Warn(fmt.Sprintf(format, args...)) }

// WarnOnce logs a warning about the application's code, which would otherwise recur with every handler.
func (d DB) WarnOnce(warning string) {
	if _, repeated := d.warned.LoadOrStore(warning, true); !repeated {
		d.stalls.logger.Warn(warning)
	}
}

// TxOptions describes a transaction.
type TxOptions struct {
	Isolation sql.IsolationLevel
	// HasHandler reports that the application's code runs in the transaction. Such transactions leave
	// one connection of a limited pool free.
	HasHandler bool
	// InHandler reports that a running handler on the same pool waits for the transaction, which may
	// therefore take the free connection.
	InHandler bool
	// CommitsAfter, if set, reports whether the transaction is committed despite an error.
	CommitsAfter func(error) bool
}

// Housekeeping is for transactions that contain only the library's own statements. READ COMMITTED
// avoids gap locks and serialization failures.
var Housekeeping = TxOptions{Isolation: sql.LevelReadCommitted}

// Transact commits if f returns nil, and rolls back otherwise. It holds one connection. The error is
// transient if that connection broke, whatever f made of it.
func (d DB) Transact(ctx context.Context, options TxOptions, f func(*sql.Conn, *sql.Tx) error) error {
	if options.HasHandler && !options.InHandler {
		release, err := d.takeSlot(ctx)
		if err != nil {
			return d.Wrap(err)
		}
		defer release()
	}
	conn, tx, cancel, err := d.beginOnLiveConn(ctx, options.Isolation)
	if err != nil {
		return d.Wrap(err)
	}
	defer cancel()
	defer conn.Close()
	if options.HasHandler && d.Dialect == MySQL {
		// A deadlock ends the transaction. With autocommit, each further statement of a handler
		// that ignores the error would be committed without the key.
		_, err = tx.ExecContext(ctx, "SET @kvonce_autocommit = @@autocommit, @kvonce_database = DATABASE(), autocommit = 0")
		err = d.Wrap(err)
		defer restoreAutocommit(ctx, conn)
	}
	// If f panics or exits its goroutine, the calls above would commit the transaction or wait for it.
	defer tx.Rollback()
	if err == nil {
		err = f(conn, tx)
	}
	if err == nil || (options.CommitsAfter != nil && options.CommitsAfter(err)) {
		commitErr := d.commit(ctx, tx)
		if commitErr == nil {
			return err
		}
		err = commitErr
	}
	if !d.rollBack(ctx, conn, tx) {
		return lostConnection{err}
	}
	d.discardIfReadOnly(ctx, conn, err)
	return err
}

// Exec runs a statement outside a transaction, and returns the number of affected rows.
func (d DB) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	conn, err := d.Conn(ctx)
	if err != nil {
		return 0, d.Wrap(err)
	}
	defer conn.Close()
	rows, err := RowsAffected(conn.ExecContext(ctx, statement, args...))
	if err != nil {
		d.discardIfReadOnly(ctx, conn, err)
	}
	return rows, d.Wrap(err)
}

// discardIfReadOnly is needed after a switchover, when only a new connection can reach the primary.
func (d DB) discardIfReadOnly(ctx context.Context, conn *sql.Conn, err error) {
	if !d.isReadOnly(err) {
		return
	}
	if d.Dialect == Postgres { // A pool below database/sql, such as pgx's, would keep an idle connection.
		_, _ = conn.ExecContext(ctx, "BEGIN")
	}
	discard(conn)
}

// commit distrusts a success after ctx is done. A driver may then have cancelled the statement, and
// PostgreSQL reports success if that happens while it waits for a standby.
func (d DB) commit(ctx context.Context, tx *sql.Tx) error {
	if err := cmp.Or(tx.Commit(), ctx.Err()); err != nil {
		return &consume.Error{Op: d.Op, Code: consume.CodeUnavailable, Outcome: consume.Unknown,
			Message: "commit failed", Cause: err}
	}
	return nil
}

// rollBack reports whether the connection is still usable. If not, it discards the connection.
func (d DB) rollBack(ctx context.Context, conn *sql.Conn, tx *sql.Tx) bool {
	if tx.Rollback() == nil {
		return true
	}
	// The transaction has ended, or a failed commit has left it open.
	_, err := conn.ExecContext(ctx, "ROLLBACK")
	if err == nil || (d.Dialect == SQLite && strings.Contains(err.Error(), "no transaction is active")) {
		return true
	}
	discard(conn)
	return false
}

// restoreAutocommit would commit an open transaction. It does not, because rollBack has either
// ended the transaction or discarded the connection.
//
// The statement fails on purpose if the handler has run USE. A rollback does not undo that, so the
// connection would look for later keys in another database.
func restoreAutocommit(ctx context.Context, conn *sql.Conn) {
	const restore = "SET autocommit = IF(DATABASE() <=> @kvonce_database, @kvonce_autocommit, -1)"
	if _, err := conn.ExecContext(ctx, restore); err != nil {
		discard(conn)
	}
}

// discard closes a connection instead of returning it to the pool.
func discard(conn *sql.Conn) { _ = conn.Raw(func(any) error { return driver.ErrBadConn }) }

type lostConnection struct{ error }

func (e lostConnection) Unwrap() error        { return e.error }
func (e lostConnection) Is(target error) bool { return target == errConnectionLost }
