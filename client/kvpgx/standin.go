package kvpgx

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/kvonce/kvonce/client/internal/grace"
)

// pgx cannot wrap a transaction that is already open. It creates and closes a pgx.Tx only by sending a
// statement, so each connection keeps an open and a closed one, whose statements are comments.
const (
	comment    = "-- the inbox begins and commits"
	standInKey = "github.com/kvonce/kvonce/client/kvpgx"
)

type standIns struct{ open, closed pgx.Tx }

// joinedTx is one handler's view of the inbox's transaction.
type joinedTx struct {
	pgx.Tx
	closed pgx.Tx
	// spent reports that the handler has closed the open stand-in, or may keep a reference to it.
	spent bool
}

func join(ctx context.Context, conn *pgx.Conn) (*joinedTx, error) {
	data := conn.PgConn().CustomData()
	s, _ := data[standInKey].(standIns)
	options := pgx.TxOptions{BeginQuery: comment, CommitQuery: comment}
	var err error
	if s.closed == nil {
		if s.closed, err = conn.BeginTx(ctx, options); err == nil {
			err = s.closed.Commit(ctx)
		}
	}
	if err == nil && s.open == nil {
		s.open, err = conn.BeginTx(ctx, options)
	}
	if err != nil {
		return nil, err
	}
	data[standInKey] = s
	return &joinedTx{Tx: s.open, closed: s.closed}, nil
}

// leave stops further use of tx. The inbox's next statement finds any failure.
func (tx *joinedTx) leave(ctx context.Context) {
	if tx.spent {
		tx.Conn().PgConn().CustomData()[standInKey] = standIns{closed: tx.closed}
		closing, cancel := grace.Extend(ctx)
		defer cancel()
		_ = tx.Tx.Commit(closing)
	}
	tx.Tx = tx.closed
}

func (tx *joinedTx) spend() pgx.Tx {
	tx.spent = true
	return tx.Tx
}

func (tx *joinedTx) Begin(ctx context.Context) (pgx.Tx, error) { return tx.spend().Begin(ctx) }
func (tx *joinedTx) Commit(ctx context.Context) error          { return tx.spend().Commit(ctx) }
func (tx *joinedTx) Rollback(ctx context.Context) error        { return tx.spend().Rollback(ctx) }
func (tx *joinedTx) LargeObjects() pgx.LargeObjects            { return tx.spend().LargeObjects() }
