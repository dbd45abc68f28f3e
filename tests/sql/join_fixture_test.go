package integration

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// repository is a joined pool or one of its transactions, of database/sql or of pgx.
type repository struct {
	exec func(ctx context.Context, statement string) error
	// each calls f for the rows of a query with one column.
	each  func(ctx context.Context, query string, f func(value string) error) error
	begin func(context.Context, sql.IsolationLevel) (*repository, error)

	commit, rollback func() error
}

// credit applies payment(i).
func (r *repository) credit(ctx context.Context, i int) error {
	account, amount := parse(payment(i))
	return r.exec(ctx, fmt.Sprintf("UPDATE accounts SET balance = balance + %d WHERE id = %d", amount, account))
}

func (r *repository) read(ctx context.Context, query string) (values []string, err error) {
	err = r.each(ctx, query, func(value string) error {
		values = append(values, value)
		return nil
	})
	return values, err
}

type sqlStatements interface {
	ExecContext(context.Context, string, ...any) (sql.Result, error)
	QueryContext(context.Context, string, ...any) (*sql.Rows, error)
}

func repositoryOfSQL(db sqlStatements) *repository {
	return &repository{
		exec: func(ctx context.Context, statement string) error {
			_, err := db.ExecContext(ctx, statement)
			return err
		},
		each: func(ctx context.Context, query string, f func(string) error) error {
			rows, err := db.QueryContext(ctx, query)
			if err != nil {
				return err
			}
			defer rows.Close()
			for value := ""; err == nil && rows.Next(); {
				err = cmp.Or(rows.Scan(&value), f(value))
			}
			return cmp.Or(err, rows.Err())
		},
		begin: func(ctx context.Context, level sql.IsolationLevel) (*repository, error) {
			tx, err := db.(*sql.DB).BeginTx(ctx, &sql.TxOptions{Isolation: level})
			r := repositoryOfSQL(tx)
			r.commit, r.rollback = tx.Commit, tx.Rollback
			return r, err
		},
	}
}

type pgxStatements interface {
	Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
	Query(context.Context, string, ...any) (pgx.Rows, error)
}

func repositoryOfPgx(db pgxStatements) *repository {
	return &repository{
		exec: func(ctx context.Context, statement string) error {
			_, err := db.Exec(ctx, statement)
			return err
		},
		each: func(ctx context.Context, query string, f func(string) error) error {
			rows, _ := db.Query(ctx, query)
			var value any
			_, err := pgx.ForEachRow(rows, []any{&value}, func() error { return f(fmt.Sprint(value)) })
			return err
		},
		begin: func(ctx context.Context, level sql.IsolationLevel) (*repository, error) {
			name := choose(level == sql.LevelDefault, "", strings.ToLower(level.String()))
			tx, err := db.(*kvpgx.Pool).BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.TxIsoLevel(name)})
			r := repositoryOfPgx(tx)
			r.commit = func() error { return tx.Commit(context.Background()) }
			r.rollback = func() error { return tx.Rollback(context.Background()) }
			return r, err
		},
	}
}

// joinedBank has an inbox, and a repository on its joined pool.
type joinedBank struct {
	*bank
	*repository
	pool   *sql.DB
	native *kvpgx.Pool // nil for database/sql
	keys   sqlidempotent.Middleware
}

// join uses a pool of one connection, so a statement that escapes its request cannot finish.
func (b *bank) join(native bool, options ...sqlinbox.Option) *joinedBank {
	return b.joinPoolOf(1, native, options...)
}

func (b *bank) joinPoolOf(connections int, native bool, options ...sqlinbox.Option) *joinedBank {
	j := &joinedBank{bank: b}
	if native {
		config := b.poolConfig(fmt.Sprint("pool_max_conns=", connections))
		config.ConnConfig.DialFunc = b.dial
		pool, err := pgxpool.NewWithConfig(b.t.Context(), config)
		require.NoError(b.t, err)
		b.t.Cleanup(pool.Close)
		j.pool = b.closing(stdlib.OpenDBFromPool(pool))
		j.native = kvpgx.Join(pool, j.pool)
		j.repository = repositoryOfPgx(j.native)
	} else {
		j.pool = b.poolOf(connections)
		j.repository = repositoryOfSQL(b.closing(sqlidempotent.Join(j.pool)))
	}
	j.keys = middlewareOn(b.openOn(j.pool, options...))
	return j
}

// onEachJoin runs a test through Join on each of the databases, and through native pgx.
func onEachJoin(t *testing.T, dialects []sqlinbox.Dialect, test func(*testing.T, *joinedBank)) {
	onEach(t, dialects, func(t *testing.T, b *bank) { test(t, b.join(false)) })
	t.Run("pgx", func(t *testing.T) {
		onEach(t, onlyPostgres, func(t *testing.T, b *bank) { test(t, b.join(true)) })
	})
}

// responding responds with 201, or with 400 and the error of f.
func responding(f func(context.Context) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := f(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		respondCreated(w, r)
	})
}

// request runs f in a request without a key, and returns the response and the server's log.
func (j *joinedBank) request(f func(context.Context) error) (reply, string) {
	e := j.serve(j.keys.Wrap(responding(f)))
	return e.putWithoutKey(payment(0)), e.logs.String()
}

func (j *joinedBank) requireCommit(f func(context.Context) error) {
	j.t.Helper()
	got, logs := j.request(f)
	require.Equal(j.t, created, got)
	require.Empty(j.t, logs)
}

// open begins a transaction in a handler, and applies payments in it.
func (j *joinedBank) open(ctx context.Context, payments ...int) *repository {
	tx, err := j.repository.begin(ctx, sql.LevelDefault)
	for _, i := range payments {
		err = cmp.Or(err, tx.credit(ctx, i))
	}
	if err != nil {
		panic(err)
	}
	return tx
}
