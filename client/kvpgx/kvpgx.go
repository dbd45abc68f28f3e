// Package kvpgx lets the SQL inbox, outbox and middleware use native pgx transactions.
//
// Open the inbox or outbox with [stdlib.OpenDBFromPool], so that it shares the application's pool.
// Handlers leave one of its connections free. The inbox gets the pool's size from [Join], or else
// from pool_max_conns in the connection string.
package kvpgx

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// Handler is like [sqlinbox.Handler].
type Handler func(ctx context.Context, tx pgx.Tx, m consume.Message) (result []byte, err error)

// BatchHandler is like [sqlinbox.BatchHandler].
type BatchHandler func(ctx context.Context, tx pgx.Tx, messages []consume.Message) (results map[string][]byte, err error)

// Add is like [sqloutbox.Outbox.Add].
func Add(ctx context.Context, outbox *sqloutbox.Outbox, tx pgx.Tx, e sqloutbox.Event) error {
	if tx == nil {
		return outbox.AddWith(ctx, nil, e)
	}
	return outbox.AddWith(ctx, querier{tx}, e)
}

// Once is like [sqlinbox.Inbox.Once].
func Once(ctx context.Context, inbox *sqlinbox.Inbox, tx pgx.Tx, m consume.Message, h Handler) (consume.Receipt, error) {
	if tx == nil || h == nil {
		return inbox.OnceWith(ctx, nil, m, nil)
	}
	return inbox.OnceWith(ctx, querier{tx}, m, func(ctx context.Context) ([]byte, error) { return h(ctx, tx, m) })
}

// Adapt returns a handler for [sqlinbox.Inbox.Process], Run and Replay that calls h in the
// message's transaction. If the inbox uses another driver than pgx, they stop with an error.
func Adapt(h Handler) sqlinbox.Handler { return adapt(h) }

// AdaptBatch is like [Adapt] for [sqlinbox.Inbox.RunBatch].
func AdaptBatch(h BatchHandler) sqlinbox.BatchHandler { return adapt(h) }

func adapt[In, Out any](h func(context.Context, pgx.Tx, In) (Out, error)) func(context.Context, *sql.Tx, In) (Out, error) {
	return func(ctx context.Context, tx *sql.Tx, in In) (out Out, err error) {
		err = withNative(ctx, tx, func(native pgx.Tx) (err error) {
			out, err = h(ctx, native, in)
			return err
		})
		return out, err
	}
}

// withNative calls f with a pgx.Tx that stands for tx.
func withNative(ctx context.Context, tx *sql.Tx, f func(pgx.Tx) error) error {
	found, err := sqljoin.Reserve(ctx, tx, func(t *sqljoin.Tx) error {
		return withConn(t, func(conn *pgx.Conn) error { return callJoined(ctx, conn, f) })
	})
	if !found {
		return sqldb.UnsupportedError("kvpgx.Adapt works only in Process, Run, RunBatch and Replay; use kvpgx.Once")
	}
	return err
}

// withConn calls f while database/sql cannot use the connection of t.
func withConn(t *sqljoin.Tx, f func(*pgx.Conn) error) error {
	return t.Raw(func(driverConn any) error {
		if native, ok := driverConn.(*stdlib.Conn); ok {
			return f(native.Conn())
		}
		return sqldb.UnsupportedError(fmt.Sprintf("kvpgx needs the pgx driver, but the inbox's "+
			"connections are of type %T; open it with stdlib.OpenDBFromPool", driverConn))
	})
}

func callJoined(ctx context.Context, conn *pgx.Conn, f func(pgx.Tx) error) (err error) {
	tx, err := join(ctx, conn)
	if err != nil {
		return err
	}
	defer tx.leave(ctx)
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("handler panicked: %v\n%s", v, debug.Stack())
		}
	}()
	return f(tx)
}

type querier struct{ tx pgx.Tx }

func (q querier) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	tag, err := q.tx.Exec(ctx, statement, args...)
	return tag.RowsAffected(), convert(err)
}

func (q querier) QueryRow(ctx context.Context, query string, args []any, columns ...any) error {
	return convert(q.tx.QueryRow(ctx, query, args...).Scan(columns...))
}

func convert(err error) error {
	if errors.Is(err, pgx.ErrTxClosed) {
		return sql.ErrTxDone
	}
	return err
}
