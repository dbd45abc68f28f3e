package sqlidempotent

import (
	"context"
	"database/sql"
	"sync/atomic"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// guardedTx implements Transaction. It hides Commit and Rollback from type assertions too, which is
// how GORM finds them.
type guardedTx struct {
	tx       *sql.Tx
	db       sqldb.DB
	handling context.Context // the handler's
	// closeLast closes the latest query's rows. A server's connection allows no others to be open.
	closeLast atomic.Pointer[func() error]
}

// closeRows frees the connection from rows that the handler has left open, as sql.Tx.Commit would.
func (t *guardedTx) closeRows() {
	if closeLast := t.closeLast.Load(); closeLast != nil {
		_ = (*closeLast)() // Commit would ignore the error too.
	}
}

// guard returns the context for a statement. One that never ends would block the rollback at the
// handler's deadline.
func (t *guardedTx) guard(ctx context.Context) context.Context {
	// An interrupted write ends SQLite's transaction, and later statements would commit on their own.
	if t.db.Dialect == sqldb.SQLite && t.db.CheckOpen(context.Background(), sqldb.Tx{Tx: t.tx}) != nil {
		_ = t.tx.Rollback() // The statement then fails with sql.ErrTxDone.
	}
	if ctx.Done() != nil {
		return ctx
	}
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(t.handling, cancel)
	return ctx
}

func (t *guardedTx) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	return t.tx.ExecContext(t.guard(ctx), query, args...)
}

func (t *guardedTx) PrepareContext(ctx context.Context, query string) (*sql.Stmt, error) {
	return t.tx.PrepareContext(t.guard(ctx), query)
}

func (t *guardedTx) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	rows, err := t.tx.QueryContext(t.guard(ctx), query, args...)
	if err == nil {
		t.closeLast.Store(new(rows.Close))
	}
	return rows, err
}

func (t *guardedTx) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	row := t.tx.QueryRowContext(t.guard(ctx), query, args...)
	t.closeLast.Store(new(func() error { return row.Scan() }))
	return row
}

func (t *guardedTx) StmtContext(ctx context.Context, stmt *sql.Stmt) *sql.Stmt {
	return t.tx.StmtContext(t.guard(ctx), stmt)
}

func (t *guardedTx) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	return sqldb.RowsAffected(t.ExecContext(ctx, statement, args...))
}

func (t *guardedTx) QueryRow(ctx context.Context, query string, args []any, columns ...any) error {
	return t.QueryRowContext(ctx, query, args...).Scan(columns...)
}
