package kvpgx

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// savepointTx implements pgx.Tx for a transaction that the application begins in a handler.
type savepointTx struct {
	laterMethods
	statements // runs them through Run
	savepoint  *sqljoin.Savepoint
	closed     atomic.Bool
	// These are set in a nested transaction.
	parent *savepointTx
	name   string
}

// laterMethods is nil, as in rows. The extra level lets the methods of statements take precedence.
type laterMethods struct{ pgx.Tx }

func begin(ctx context.Context, s *sqljoin.Scope, options pgx.TxOptions) (pgx.Tx, error) {
	if options.BeginQuery != "" || options.CommitQuery != "" {
		return nil, sqljoin.Failure(nil, "BeginQuery and CommitQuery cannot be used in a handler's transaction")
	}
	// In pgx, the end of ctx does not roll back.
	savepoint, err := s.Begin(ctx, context.Background(), sqljoin.LevelNamed(string(options.IsoLevel)))
	if err != nil {
		return nil, err
	}
	return newSavepointTx(savepoint), nil
}

func newSavepointTx(savepoint *sqljoin.Savepoint) *savepointTx {
	tx := &savepointTx{savepoint: savepoint}
	tx.statements = statements{tx}
	return tx
}

// Run implements sqljoin.Runner.
func (tx *savepointTx) Run(ctx context.Context, f sqljoin.Action, text ...string) error {
	switch {
	case tx.closed.Load():
		return pgx.ErrTxClosed
	case tx.parent != nil:
		return tx.parent.Run(ctx, f, text...)
	}
	return tx.savepoint.Run(ctx, f, text...)
}

var nestedCount atomic.Uint64

func (tx *savepointTx) Begin(ctx context.Context) (pgx.Tx, error) {
	nested := newSavepointTx(nil)
	nested.parent, nested.name = tx, fmt.Sprint("kvonce_nested_", nestedCount.Add(1))
	if _, err := tx.Exec(ctx, "SAVEPOINT "+nested.name); err != nil {
		return nil, err
	}
	return nested, nil
}

func (tx *savepointTx) Commit(ctx context.Context) error {
	if tx.closed.Swap(true) {
		return pgx.ErrTxClosed
	}
	if tx.parent != nil {
		_, err := tx.parent.Exec(ctx, "RELEASE SAVEPOINT "+tx.name)
		return err
	}
	err := tx.savepoint.Commit(ctx)
	if err != nil && sqldb.ErrorText(err) == "SQLSTATE 25P02" { // One of its statements has failed.
		return pgx.ErrTxCommitRollback
	}
	return err
}

func (tx *savepointTx) Rollback(ctx context.Context) error {
	if tx.closed.Swap(true) {
		return pgx.ErrTxClosed
	}
	if tx.parent != nil {
		_, err := tx.parent.Exec(ctx, sqldb.RollbackTo(tx.name))
		return err
	}
	tx.savepoint.Rollback()
	return nil
}

// Conn returns nil if the transaction has ended.
func (tx *savepointTx) Conn() *pgx.Conn {
	conn, _ := expose(tx, func(_ context.Context, conn *pgx.Conn) (*pgx.Conn, error) { return conn, nil })
	return conn
}

// LargeObjects needs a transaction of pgx's own. After an error, that one is closed.
func (tx *savepointTx) LargeObjects() pgx.LargeObjects {
	standIn, err := expose(tx, join)
	if err != nil {
		var b pgx.Batch
		b.BeginTx(pgx.TxOptions{})
		return pgx.FailedBatchResults(&b, err).Tx().LargeObjects()
	}
	return standIn.LargeObjects()
}

// expose returns something through which the handler can use the connection directly.
func expose[T any](tx *savepointTx, f func(context.Context, *pgx.Conn) (T, error)) (result T, err error) {
	err = tx.run(context.Background(), func(ctx context.Context, t *sqljoin.Tx, conn *pgx.Conn) (_ sqljoin.Reader, err error) {
		t.Expose()
		result, err = f(ctx, conn)
		return nil, err
	}, sqljoin.Unknown)
	return result, err
}
