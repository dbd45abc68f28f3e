package kvpgx

import (
	"context"
	"database/sql"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// Pool replaces a [pgxpool.Pool] in repositories. It implements sqlc's DBTX, and [pgx.BeginFunc]
// accepts it. It has no Acquire, whose connection would be outside the handler's transaction.
type Pool struct {
	pool *pgxpool.Pool
	db   *sql.DB
	// verified is set once a connection of db has had the settings of pool.
	verified atomic.Bool
}

// Join is like sqlidempotent.Join for a pgxpool, with the same rules. db must be the result of
// stdlib.OpenDBFromPool(pool) on which the inbox is open. Join also tells the inboxes on db the size
// of pool, so that their handlers leave one of its connections free.
//
// In a handler, [pgx.Batch.BeginTx] is rejected, and the source of CopyFrom must not run joined
// statements. A transaction's Conn and LargeObjects use the connection without taking turns, so they
// are not for parallel goroutines.
func Join(pool *pgxpool.Pool, db *sql.DB) *Pool {
	db = sqldb.PoolOf(db)
	sqldb.MarkJoined(db)
	sqldb.SetDriverLimit(db, int(pool.Config().MaxConns))
	return &Pool{pool: pool, db: db}
}

func (p *Pool) within(ctx context.Context, f func(*sqljoin.Scope) error) (joined bool, err error) {
	return sqljoin.Within(ctx, p.db, func(s *sqljoin.Scope) error {
		if !p.verified.Load() && !s.IsReserved() { // If it is, the rejection depends on the statements of f.
			if err := (statements{s}).run(ctx, p.verify); err != nil {
				return err
			}
		}
		return f(s)
	})
}

// verify keeps the statements of another pool, such as a replica's, out of the inbox's database.
func (p *Pool) verify(_ context.Context, _ *sqljoin.Tx, conn *pgx.Conn) (sqljoin.Reader, error) {
	config := p.pool.Config() // Its BeforeConnect may replace the string, as when it rotates a password.
	// The pool's own string can also have its own settings, such as pool_max_conns.
	if config.BeforeConnect == nil && conn.Config().ConnString() != config.ConnConfig.ConnString() {
		return nil, sqljoin.Failure(nil, "the arguments of kvpgx.Join have different connection strings; "+
			"the second must be stdlib.OpenDBFromPool of the first")
	}
	p.verified.Store(true)
	return nil, nil
}

// executor has the methods that a pgxpool.Pool and a transaction have in common.
type executor interface {
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource) (int64, error)
}

func route[T any](ctx context.Context, p *Pool, f func(executor) (T, error)) (result T, err error) {
	joined, err := p.within(ctx, func(s *sqljoin.Scope) (err error) {
		result, err = f(statements{s})
		return err
	})
	if !joined {
		return f(p.unjoined(ctx))
	}
	return result, err
}

// Exec is like [pgxpool.Pool.Exec].
func (p *Pool) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	return route(ctx, p, func(e executor) (pgconn.CommandTag, error) { return e.Exec(ctx, sql, args...) })
}

// Query is like [pgxpool.Pool.Query].
func (p *Pool) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	result, err := route(ctx, p, func(e executor) (pgx.Rows, error) { return e.Query(ctx, sql, args...) })
	if err != nil {
		return failedRows(err), err
	}
	return result, nil
}

// QueryRow is like [pgxpool.Pool.QueryRow].
func (p *Pool) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	return firstRow(p.Query(ctx, sql, args...))
}

// CopyFrom is like [pgxpool.Pool.CopyFrom].
func (p *Pool) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource,
) (int64, error) {
	return route(ctx, p, func(e executor) (int64, error) { return e.CopyFrom(ctx, table, columns, source) })
}

// SendBatch is like [pgxpool.Pool.SendBatch].
func (p *Pool) SendBatch(ctx context.Context, b *pgx.Batch) (results pgx.BatchResults) {
	joined, err := p.within(ctx, func(s *sqljoin.Scope) (err error) {
		results, err = statements{s}.sendBatch(ctx, b)
		return err
	})
	switch {
	case !joined:
		return p.unjoined(ctx).SendBatch(ctx, b)
	case err != nil:
		return pgx.FailedBatchResults(b, err)
	}
	return results
}

// Begin is like [pgxpool.Pool.Begin].
func (p *Pool) Begin(ctx context.Context) (pgx.Tx, error) { return p.BeginTx(ctx, pgx.TxOptions{}) }

// BeginTx is like [pgxpool.Pool.BeginTx]. In a handler, it creates a savepoint.
func (p *Pool) BeginTx(ctx context.Context, options pgx.TxOptions) (tx pgx.Tx, err error) {
	joined, err := p.within(ctx, func(s *sqljoin.Scope) (err error) {
		tx, err = begin(ctx, s, options)
		return err
	})
	if !joined {
		return p.beginUnjoined(ctx, options)
	}
	return tx, err
}

// Ping is like [pgxpool.Pool.Ping].
func (p *Pool) Ping(ctx context.Context) error { return p.pool.Ping(ctx) }
