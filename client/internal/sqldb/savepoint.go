package sqldb

import (
	"context"
	"database/sql"

	"github.com/kvonce/kvonce/client/consume"
)

// Execer runs statements in the caller's transaction.
type Execer interface {
	Exec(ctx context.Context, statement string, args ...any) (int64, error)
}

// Shared is a transaction whose goroutines take turns.
type Shared interface {
	// InOneTurn runs the statements of f without another goroutine's in between.
	InOneTurn(ctx context.Context, f func(context.Context, Execer) error) error
	// Guard precedes the named savepoint, whose statements use the returned context. If its rollback has
	// undone another goroutine's write, the transaction cannot commit.
	Guard(ctx context.Context, name string) (_ context.Context, end func())
}

// RollbackTo returns the statement that rolls back to a savepoint. [Shared.Guard] recognizes the
// rollback by this text.
func RollbackTo(savepoint string) string { return "ROLLBACK TO SAVEPOINT " + savepoint }

func inOneTurn(ctx context.Context, tx Execer, f func(context.Context, Execer) error) error {
	if shared, ok := tx.(Shared); ok {
		return shared.InOneTurn(ctx, f)
	}
	return f(ctx, tx)
}

// OpenSavepoint fails outside a transaction. A *sql.Tx can be outside one after a deadlock on
// MySQL, or after a COMMIT or ROLLBACK statement.
func (d DB) OpenSavepoint(ctx context.Context, tx Execer, name string) error {
	return d.savepoint(ctx, tx, name, "ROLLBACK TO")
}

// CheckOpen fails outside a transaction. It undoes no statement that another goroutine runs in tx.
func (d DB) CheckOpen(ctx context.Context, tx Execer) error {
	switch d.Dialect {
	case SQLite:
		return d.checkSQLite(ctx, tx)
	case MySQL:
		return d.savepoint(ctx, tx, "kvonce_probe", "RELEASE")
	}
	return nil // On PostgreSQL, an error does not end the transaction.
}

// savepoint creates a savepoint. MySQL ignores that outside a transaction, so there it also applies
// the given command to the savepoint.
func (d DB) savepoint(ctx context.Context, tx Execer, name, command string) error {
	if d.Dialect == SQLite { // There, a savepoint would start a transaction.
		if err := d.checkSQLite(ctx, tx); err != nil {
			return err
		}
	}
	err := inOneTurn(ctx, tx, func(ctx context.Context, tx Execer) error {
		_, err := tx.Exec(ctx, "SAVEPOINT "+name)
		if err == nil && d.Dialect == MySQL {
			_, err = tx.Exec(ctx, command+" SAVEPOINT "+name)
		}
		return err
	})
	if err != nil && (err == sql.ErrTxDone || ErrorText(err) == "SQLSTATE 25P01" || IsMissingSavepoint(err)) {
		return d.ended(nil)
	}
	return d.Wrap(err)
}

func (d DB) checkSQLite(ctx context.Context, tx Execer) error {
	if _, err := tx.Exec(ctx, "BEGIN"); err != nil {
		return nil // Transactions cannot nest. The next statement reports any other cause.
	}
	_, err := tx.Exec(ctx, "ROLLBACK")
	return d.ended(err)
}

func (d DB) ended(cause error) error {
	return &consume.Error{Op: d.Op, Code: "INVALID_ARGUMENT", Outcome: consume.NotApplied,
		Message: "the transaction has already ended", Cause: cause}
}
