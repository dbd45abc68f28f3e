package sqlinbox

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"strings"

	"github.com/kvonce/kvonce/client/consume"
)

// session runs the inbox's named statements in one transaction.
type session struct {
	*Inbox
	ctx      context.Context
	tx       *sql.Tx
	prepared map[string]*sql.Stmt // may lack any statement
}

// exec returns the number of affected rows. That depends on the MySQL connection's flags, unless
// the statement changes every row that it matches.
func (s session) exec(name string, args ...any) (rows int64, err error) {
	var result sql.Result
	if prepared := s.prepared[name]; prepared != nil {
		result, err = s.tx.StmtContext(s.ctx, prepared).ExecContext(s.ctx, args...)
	} else {
		result, err = s.tx.ExecContext(s.ctx, s.statements[name], args...)
	}
	if err == nil {
		rows, err = result.RowsAffected()
	}
	return rows, s.databaseError(err)
}

func (s session) query(name string, args []any, columns ...any) error {
	if prepared := s.prepared[name]; prepared != nil {
		return s.databaseError(s.tx.StmtContext(s.ctx, prepared).QueryRowContext(s.ctx, args...).Scan(columns...))
	}
	return s.databaseError(s.tx.QueryRowContext(s.ctx, s.statements[name], args...).Scan(columns...))
}

// upsert writes and locks the row whose ID is the first argument, and reads it back.
func (s session) upsert(name string, args []any, columns ...any) error {
	if s.dialect != MySQL {
		return s.query(name, args, columns...)
	}
	if _, err := s.exec(name, args...); err != nil {
		return err
	}
	return s.query(name+"_read", args[:1], columns...)
}

// housekeep runs f in a transaction that contains only the inbox's own statements. READ COMMITTED
// avoids gap locks and serialization failures.
func (x *Inbox) housekeep(ctx context.Context, f func(session) error) error {
	return x.transact(ctx, sql.LevelReadCommitted, false, f)
}

// transact commits if f returns nil or has found a finished message, and rolls back otherwise. It
// holds one connection. The error matches errConnectionLost if that connection broke, whatever f
// made of it.
func (x *Inbox) transact(ctx context.Context, level sql.IsolationLevel, hasHandler bool, f func(session) error) error {
	conn, err := x.db.Conn(ctx)
	if err != nil {
		return x.databaseError(err)
	}
	defer conn.Close()
	if x.dialect == SQLite {
		level = sql.LevelDefault
	}
	tx, err := conn.BeginTx(ctx, &sql.TxOptions{Isolation: level})
	if err != nil {
		discard(conn) // A standby rejects even the start of a serializable transaction.
		return x.databaseError(err)
	}
	if hasHandler && x.dialect == MySQL {
		// A deadlock ends the transaction. With autocommit, each further statement of a handler
		// that ignores the error would be committed without the key.
		_, err = tx.ExecContext(ctx, "SET @kvonce_autocommit = @@autocommit, autocommit = 0")
		err = x.databaseError(err)
		defer restoreAutocommit(ctx, conn)
	}
	if err == nil {
		err = f(session{Inbox: x, ctx: ctx, tx: tx})
	}
	if err == nil || foundFinished(err) {
		commitErr := commit(ctx, tx)
		if commitErr == nil {
			return err
		}
		err = commitErr
	}
	if !x.rollBack(ctx, conn, tx) {
		return lostConnection{err}
	}
	if x.isReadOnly(err) { // After a switchover, only a new connection can reach the new primary.
		if x.dialect == Postgres { // A pool below database/sql, such as pgx's, would keep an idle connection.
			_, _ = conn.ExecContext(ctx, "BEGIN")
		}
		discard(conn)
	}
	return err
}

// commit distrusts a success after ctx is done. A driver may then have cancelled the statement, and
// PostgreSQL reports success if that happens while it waits for a standby.
func commit(ctx context.Context, tx *sql.Tx) error {
	if err := cmp.Or(tx.Commit(), ctx.Err()); err != nil {
		return &consume.Error{Op: op, Code: consume.CodeUnavailable, Outcome: consume.Unknown,
			Message: "commit failed", Cause: err}
	}
	return nil
}

// rollBack reports whether the connection is still usable. If not, it discards the connection.
func (x *Inbox) rollBack(ctx context.Context, conn *sql.Conn, tx *sql.Tx) bool {
	if tx.Rollback() == nil {
		return true
	}
	// The transaction has ended, or a failed commit has left it open.
	_, err := conn.ExecContext(ctx, "ROLLBACK")
	if err == nil || x.dialect == SQLite && strings.Contains(err.Error(), "no transaction is active") {
		return true
	}
	discard(conn)
	return false
}

// restoreAutocommit would commit an open transaction. It does not, because rollBack has either
// ended the transaction or discarded the connection.
func restoreAutocommit(ctx context.Context, conn *sql.Conn) {
	if _, err := conn.ExecContext(ctx, "SET autocommit = @kvonce_autocommit"); err != nil {
		discard(conn)
	}
}

// discard closes a connection instead of returning it to the pool.
func discard(conn *sql.Conn) { _ = conn.Raw(func(any) error { return driver.ErrBadConn }) }

type lostConnection struct{ error }

func (e lostConnection) Unwrap() error        { return e.error }
func (e lostConnection) Is(target error) bool { return target == errConnectionLost }
