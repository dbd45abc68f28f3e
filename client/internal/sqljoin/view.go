package sqljoin

import (
	"context"
	"database/sql"
	"sync"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// View is a handler's transaction, whatever the contexts of its statements are. It has no Commit or
// Rollback, not even for a type assertion, which is how GORM finds them.
type View struct {
	scope *Scope
	// queries returns a transaction of this package's driver, because only database/sql can create Rows.
	queries func() *sql.Tx
}

// NewView returns the view of s.
func NewView(s *Scope) *View { return &View{scope: s, queries: sync.OnceValue(s.openPinned)} }

func (s *Scope) openPinned() *sql.Tx {
	db := sql.OpenDB(&connector{pool: s.db.Pool, pinned: s})
	tx, _ := db.Begin() // It does not use the database, so it cannot fail.
	go func() {
		<-s.left
		_, _ = tx.Rollback(), db.Close()
	}()
	return tx
}

// ExecContext is like that of [sql.Tx].
func (v *View) ExecContext(ctx context.Context, query string, args ...any) (result sql.Result, err error) {
	err = v.scope.Run(ctx, func(ctx context.Context, t *Tx) (_ Reader, err error) {
		result, err = t.tx.ExecContext(ctx, query, args...)
		return nil, err
	}, query)
	return result, err
}

// QueryContext is like that of [sql.Tx].
func (v *View) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	return v.queries().QueryContext(ctx, query, args...)
}

// QueryRowContext is like that of [sql.Tx].
func (v *View) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	return v.queries().QueryRowContext(ctx, query, args...)
}

// PrepareContext is like that of [sql.Tx]. The statement belongs to the pool, because GORM keeps it for
// the pool's later transactions. Like that of StmtContext, it does not wait for its turn.
func (v *View) PrepareContext(ctx context.Context, query string) (statement *sql.Stmt, err error) {
	err = v.scope.Run(ctx, func(ctx context.Context, t *Tx) (_ Reader, err error) {
		statement, err = t.tx.PrepareContext(ctx, query)
		t.hiddenWrites = t.hiddenWrites || mayWrite(query)
		return nil, err
	}, query)
	return statement, err
}

// StmtContext is like that of [sql.Tx]. The statement's text is hidden, so it uses the connection
// directly, without waiting for its turn.
func (v *View) StmtContext(ctx context.Context, statement *sql.Stmt) (bound *sql.Stmt) {
	if v.scope.Run(ctx, func(ctx context.Context, t *Tx) (Reader, error) {
		bound, t.hiddenWrites = t.tx.StmtContext(ctx, statement), true
		return nil, nil
	}, Unknown) != nil {
		failed, cancel := context.WithCancel(ctx)
		cancel()
		return v.scope.tx.StmtContext(failed, statement) // Only database/sql can create one that fails.
	}
	return bound
}

// InOneTurn implements [sqldb.Shared].
func (v *View) InOneTurn(ctx context.Context, f func(context.Context, sqldb.Execer) error) error {
	return v.scope.Run(ctx, func(ctx context.Context, t *Tx) (Reader, error) {
		return nil, f(ctx, sqldb.Tx{Tx: t.tx})
	}, Unknown)
}

// Exec implements sqlinbox.Querier.
func (v *View) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	return sqldb.RowsAffected(v.ExecContext(ctx, statement, args...))
}

// QueryRow implements sqlinbox.Querier.
func (v *View) QueryRow(ctx context.Context, query string, args []any, columns ...any) error {
	return v.QueryRowContext(ctx, query, args...).Scan(columns...)
}
