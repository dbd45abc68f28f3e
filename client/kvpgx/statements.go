package kvpgx

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// statements runs native statements in a handler's transaction.
type statements struct{ runner sqljoin.Runner }

type action func(ctx context.Context, t *sqljoin.Tx, conn *pgx.Conn) (sqljoin.Reader, error)

func (s statements) run(ctx context.Context, f action, text ...string) error {
	return s.runner.Run(ctx, func(ctx context.Context, t *sqljoin.Tx) (reader sqljoin.Reader, err error) {
		err = withConn(t, func(conn *pgx.Conn) (err error) {
			if conn.PgConn().TxStatus() == 'I' { // The statement would commit on its own.
				return sql.ErrTxDone
			}
			socket := conn.PgConn().Conn() // Unlike conn, it can be closed while it is in use.
			t.SetDisconnect(func() { _ = socket.Close() })
			reader, err = f(ctx, t, conn)
			return err
		})
		return reader, err
	}, text...)
}

// call is for a statement that leaves no rows to read.
func call[T any](
	ctx context.Context, s statements, f func(context.Context, *pgx.Conn) (T, error), text ...string,
) (result T, err error) {
	err = s.run(ctx, func(ctx context.Context, _ *sqljoin.Tx, conn *pgx.Conn) (_ sqljoin.Reader, err error) {
		result, err = f(ctx, conn)
		return nil, err
	}, text...)
	return result, err
}

func (s statements) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	return call(ctx, s, func(ctx context.Context, conn *pgx.Conn) (pgconn.CommandTag, error) {
		return conn.Exec(ctx, sql, args...)
	}, sql)
}

func (s statements) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	return call(ctx, s, func(ctx context.Context, conn *pgx.Conn) (*pgconn.StatementDescription, error) {
		return conn.Prepare(ctx, name, sql)
	})
}

func (s statements) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource,
) (int64, error) {
	return call(ctx, s, func(ctx context.Context, conn *pgx.Conn) (int64, error) {
		return conn.CopyFrom(ctx, table, columns, source)
	}, sqljoin.Unknown)
}

func (s statements) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	var results *cursor
	err := s.run(ctx, func(ctx context.Context, t *sqljoin.Tx, conn *pgx.Conn) (sqljoin.Reader, error) {
		real, err := conn.Query(ctx, sql, args...)
		if err != nil {
			return nil, err
		}
		results = newCursor(t, 1, func() (pgx.Rows, error) { return real, nil }, func() error {
			real.Close()
			return nil // The last item has the error.
		})
		return results, nil
	}, sql)
	if err != nil {
		return failedRows(err), err
	}
	return nextRows(results, true)
}

func (s statements) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	return firstRow(s.Query(ctx, sql, args...))
}

func (s statements) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	results, err := s.sendBatch(ctx, b)
	if err != nil {
		return pgx.FailedBatchResults(b, err)
	}
	return results
}

// sendBatch sends a copy without callbacks, which must not run while the connection is locked.
func (s statements) sendBatch(ctx context.Context, b *pgx.Batch) (pgx.BatchResults, error) {
	if pgx.FailedBatchResults(b, nil).Tx() != nil {
		return nil, sqljoin.Failure(nil, "Batch.BeginTx cannot be used in a handler's transaction; call BeginTx first")
	}
	plain, text := new(pgx.Batch), make([]string, b.Len())
	for i, query := range b.QueuedQueries {
		text[i] = plain.Queue(query.SQL, query.Arguments...).SQL
	}
	results := &batchResults{unread: b.QueuedQueries}
	return results, s.run(ctx, func(ctx context.Context, t *sqljoin.Tx, conn *pgx.Conn) (sqljoin.Reader, error) {
		real := conn.SendBatch(ctx, plain)
		results.cursor = newCursor(t, plain.Len(), real.Query, real.Close)
		return results.cursor, nil
	}, text...)
}
