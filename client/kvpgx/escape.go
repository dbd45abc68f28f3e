package kvpgx

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// unjoined runs statements on the pool itself, or in one of its transactions. It rejects a handler's
// write that would commit there without the handler's key.
type unjoined struct {
	session *sqljoin.Session
	real    interface {
		executor
		QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
		SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults
	}
}

func (p *Pool) unjoined(ctx context.Context) unjoined {
	return unjoined{session: p.newSession(ctx), real: p.pool}
}

func (p *Pool) newSession(ctx context.Context) *sqljoin.Session {
	session := sqljoin.NewSession(ctx, p.db)
	session.Usage = p.usage
	return session
}

func (p *Pool) usage() sqljoin.PoolUsage {
	stat := p.pool.Stat()
	return sqljoin.PoolUsage{Full: stat.AcquiredConns() >= stat.MaxConns(), Progress: stat.AcquireCount()}
}

func (u unjoined) check(ctx context.Context, text ...string) error {
	return u.session.CheckEscape(ctx, u.scanRow, text...)
}

func (u unjoined) scanRow(ctx context.Context, query string, columns ...any) error {
	return u.real.QueryRow(ctx, query).Scan(columns...)
}

func (u unjoined) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	if err := u.check(ctx, sql); err != nil {
		return pgconn.CommandTag{}, err
	}
	return u.real.Exec(ctx, sql, args...)
}

func (u unjoined) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	if err := u.check(ctx, sql); err != nil {
		return failedRows(err), err
	}
	return u.real.Query(ctx, sql, args...)
}

func (u unjoined) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	return firstRow(u.Query(ctx, sql, args...))
}

func (u unjoined) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource,
) (int64, error) {
	if err := u.check(ctx, sqljoin.Unknown); err != nil {
		return 0, err
	}
	return u.real.CopyFrom(ctx, table, columns, source)
}

func (u unjoined) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	text := make([]string, b.Len())
	for i, query := range b.QueuedQueries {
		text[i] = query.SQL
	}
	if err := u.check(ctx, text...); err != nil {
		return pgx.FailedBatchResults(b, err)
	}
	return u.real.SendBatch(ctx, b)
}

// unjoinedTx is a transaction of the pool itself that began through the joined pool.
type unjoinedTx struct {
	unjoined
	realTx
}

// realTx adds a level, so that the methods of unjoined take precedence.
type realTx struct{ pgx.Tx }

func newUnjoinedTx(session *sqljoin.Session, tx pgx.Tx) pgx.Tx {
	return &unjoinedTx{unjoined{session: session, real: tx}, realTx{tx}}
}

func (tx *unjoinedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	nested, err := tx.Tx.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return newUnjoinedTx(tx.session, nested), nil
}

// beginUnjoined guards the transaction even outside a handler, because its statements can still have a
// handler's context.
func (p *Pool) beginUnjoined(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error) {
	session := p.newSession(ctx)
	var tx pgx.Tx
	err := session.LimitWait(ctx, func(ctx context.Context) (err error) {
		tx, err = p.pool.BeginTx(ctx, options) // In pgx, the end of ctx does not roll back.
		return err
	})
	if err != nil {
		return nil, err
	}
	return newUnjoinedTx(session, tx), nil
}
