package endpoints

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// access is how a service's statements reach the request's transaction.
type access int

const (
	throughTx access = iota
	throughJoin
	throughPgx
)

// repository runs one request's statements. It has no rollback, because the middleware undoes a
// transaction that is left open.
type repository interface {
	begin(context.Context) error
	exec(ctx context.Context, statement string, args ...any) error
	add(context.Context, *sqloutbox.Outbox, sqloutbox.Event) error
	commit(context.Context) error
}

type repositoryFunc func(context.Context) repository

// connect sets s.repository, and returns the database for the inbox and outbox.
func (s *service) connect() (*sql.DB, error) {
	if s.Access == throughPgx {
		return s.connectPgx()
	}
	db, err := sql.Open(s.Database.Driver, s.Database.DSN)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(poolSize)
	if s.repository = onTx; s.Access == throughJoin {
		joined := sqlidempotent.Join(db)
		s.repository = func(context.Context) repository { return &sqlRepository{db: joined} }
	}
	return db, nil
}

func (s *service) connectPgx() (*sql.DB, error) {
	pool, err := s.Database.openPgxPool(poolSize)
	if err != nil {
		return nil, err
	}
	db := stdlib.OpenDBFromPool(pool)
	joined := kvpgx.Join(pool, db)
	s.repository = func(context.Context) repository { return &pgxRepository{pool: joined} }
	return db, nil
}

func (a address) openPgxPool(size int32) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(a.DSN)
	if err != nil {
		return nil, err
	}
	config.MaxConns = size
	return pgxpool.NewWithConfig(context.Background(), config)
}

// txRepository has no transaction of its own.
type txRepository struct{ tx sqlidempotent.Transaction }

func onTx(ctx context.Context) repository { return txRepository{sqlidempotent.Tx(ctx)} }

func (txRepository) begin(context.Context) error  { return nil }
func (txRepository) commit(context.Context) error { return nil }

func (r txRepository) exec(ctx context.Context, statement string, args ...any) error {
	_, err := r.tx.ExecContext(ctx, statement, args...)
	return err
}

func (r txRepository) add(ctx context.Context, outbox *sqloutbox.Outbox, e sqloutbox.Event) error {
	return outbox.AddWith(ctx, r.tx, e)
}

type sqlRepository struct {
	db *sql.DB
	tx *sql.Tx // nil until begin succeeds
}

func (r *sqlRepository) begin(ctx context.Context) (err error) {
	r.tx, err = r.db.BeginTx(ctx, nil)
	return err
}

func (r *sqlRepository) exec(ctx context.Context, statement string, args ...any) (err error) {
	if r.tx != nil {
		_, err = r.tx.ExecContext(ctx, statement, args...)
	} else {
		_, err = r.db.ExecContext(ctx, statement, args...)
	}
	return err
}

func (r *sqlRepository) add(ctx context.Context, outbox *sqloutbox.Outbox, e sqloutbox.Event) error {
	return outbox.Add(ctx, r.tx, e)
}

func (r *sqlRepository) commit(context.Context) error {
	if r.tx == nil {
		return sql.ErrTxDone
	}
	return r.tx.Commit()
}

type pgxRepository struct {
	pool *kvpgx.Pool
	tx   pgx.Tx // nil until begin succeeds
}

func (r *pgxRepository) begin(ctx context.Context) (err error) {
	r.tx, err = r.pool.Begin(ctx)
	return err
}

func (r *pgxRepository) exec(ctx context.Context, statement string, args ...any) (err error) {
	if r.tx != nil {
		_, err = r.tx.Exec(ctx, statement, args...)
	} else {
		_, err = r.pool.Exec(ctx, statement, args...)
	}
	return err
}

func (r *pgxRepository) add(ctx context.Context, outbox *sqloutbox.Outbox, e sqloutbox.Event) error {
	return kvpgx.Add(ctx, outbox, r.tx, e)
}

func (r *pgxRepository) commit(ctx context.Context) error {
	if r.tx == nil {
		return pgx.ErrTxClosed
	}
	return r.tx.Commit(ctx)
}
