package integration

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// diffPgxHandle is a pgxpool.Pool, a kvpgx.Pool or a pgx.Tx.
type diffPgxHandle interface {
	Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
	Query(context.Context, string, ...any) (pgx.Rows, error)
	QueryRow(context.Context, string, ...any) pgx.Row
	SendBatch(context.Context, *pgx.Batch) pgx.BatchResults
	CopyFrom(context.Context, pgx.Identifier, []string, pgx.CopyFromSource) (int64, error)
	Begin(context.Context) (pgx.Tx, error)
}

// diffPgx implements diffTx for native pgx.
type diffPgx struct {
	*diffProgram
	on diffPgxHandle
}

func diffOnPgx(pool diffPgxHandle) diffDriver {
	return func(p *diffProgram) diffSession { return diffPgx{p, pool} }
}

// poolWithMoods registers the schema's enum on each connection.
func (b *bank) poolWithMoods() *pgxpool.Pool {
	config := b.poolConfig("pool_max_conns=24") // On the bare pool, each open result takes one.
	config.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		for _, name := range []string{"mood", "_mood"} {
			loaded, err := conn.LoadType(ctx, name)
			if err != nil {
				return err
			}
			conn.TypeMap().RegisterType(loaded)
		}
		return nil
	}
	pool, err := pgxpool.NewWithConfig(b.t.Context(), config)
	require.NoError(b.t, err)
	b.t.Cleanup(pool.Close)
	return pool
}

func (s diffPgx) exec(st diffStatement) {
	tag, err := s.on.Exec(s.ctx, st.text, st.args...)
	s.record("exec "+st.text, tag, err)
}

func (s diffPgx) queryRow(st diffStatement) {
	_ = s.scanRow(st, s.on.QueryRow(s.ctx, st.text, st.args...))
}

func (s diffPgx) scanRow(st diffStatement, row pgx.Row) error {
	return s.scan("query row "+st.text, row.Scan, s.width(st), new(any))
}

func (s diffPgx) query(st diffStatement) diffRows {
	rows, err := s.on.Query(s.ctx, st.text, st.args...)
	if isAbortedError(err) { // With a cached statement, only the rows report it.
		err = nil
	}
	s.record("query "+st.text, err)
	return diffPgxRows{s.diffProgram, rows}
}

func (s diffPgx) special(at diffPlace) {
	switch n := s.IntN(6); {
	case n == 0:
		s.copyFrom(at)
	case n == 1 || s.aborted: // Whether a batch's callbacks would run depends on the statement cache.
		s.collect()
	case n == 2:
		s.exec(s.statement("UPDATE items SET s = @s WHERE id = @id", pgx.NamedArgs{"id": s.someID(), "s": nil}))
	case n == 3:
		s.batchWithCallbacks(at)
	default:
		s.batch(at)
	}
}

func (s diffPgx) copyFrom(at diffPlace) {
	var rows [][]any
	for range s.IntN(4) {
		s.lastID++
		rows = append(rows, []any{s.lastID, diffPick[any](s.diffProgram, nil, "calm"), []string{"busy"}})
	}
	if s.failsNow(at) {
		rows = append(rows, []any{0, nil, nil})
	}
	n, err := s.on.CopyFrom(s.ctx, pgx.Identifier{"items"}, []string{"id", "mood", "moods"}, pgx.CopyFromRows(rows))
	s.record("copy", n, err)
}

func (s diffPgx) collect() {
	type mood string
	type item struct {
		ID    int
		Mood  mood
		Moods []mood
	}
	const query = "SELECT moods, id, COALESCE(mood, 'calm') AS mood FROM items WHERE id >= $1 ORDER BY id"
	rows, _ := s.on.Query(s.ctx, query, s.someID()) // The rows repeat the error.
	if s.oneIn(2) {
		items, err := pgx.CollectRows(rows, pgx.RowToStructByName[item])
		s.record("collect", items, err, rows.CommandTag())
	} else {
		only, err := pgx.CollectExactlyOneRow(rows, pgx.RowToMap)
		s.record("collect one", only, err)
	}
}

// batchStatement has valid arguments, because pgx would otherwise close the connection. See "lost
// connection" in joinDifferences.
func (s diffPgx) batchStatement(at diffPlace) diffStatement {
	if s.failsNow(at) {
		return diffPick(s.diffProgram, s.failsToRun()...)
	}
	return diffPick(s.diffProgram, s.write("items"), s.read("items"))
}

// batch leaves some results, and some of their rows, unread.
func (s diffPgx) batch(at diffPlace) {
	var batch pgx.Batch
	statements := make([]diffStatement, s.IntN(5))
	for i := range statements {
		statements[i] = s.batchStatement(at)
		batch.Queue(statements[i].text, statements[i].args...)
	}
	results := s.on.SendBatch(s.ctx, &batch)
	for _, st := range statements[:s.IntN(len(statements)+1)] {
		s.readResult(st, results)
		if s.oneIn(3) {
			s.outsideTx(diffPlace{})
		}
	}
	s.record("close batch", results.Close(), results.Close())
}

func (s diffPgx) readResult(st diffStatement, results pgx.BatchResults) {
	switch s.IntN(3) {
	case 0:
		tag, err := results.Exec()
		s.record("batch exec "+st.text, tag, err)
	case 1:
		_ = s.scanRow(st, results.QueryRow())
	default:
		rows, _ := results.Query() // The rows repeat the error.
		s.record("batch query " + st.text)
		s.readSome(rows)
		diffPgxRows{s.diffProgram, rows}.close()
	}
}

func (s diffPgx) readSome(rows pgx.Rows) {
	for (diffPgxRows{s.diffProgram, rows}).next() && !s.oneIn(4) {
	}
}

func (s diffPgx) batchWithCallbacks(at diffPlace) {
	var batch pgx.Batch
	for range 1 + s.IntN(4) {
		st := s.batchStatement(at)
		s.record("queue " + st.text)
		switch queued := batch.Queue(st.text, st.args...); s.IntN(4) {
		case 0:
			queued.Exec(func(tag pgconn.CommandTag) error { s.record("tag", tag); return s.endCallback(nil) })
		case 1:
			queued.QueryRow(func(row pgx.Row) error { return s.endCallback(s.scanRow(st, row)) })
		case 2:
			queued.Query(func(rows pgx.Rows) error { s.readSome(rows); return s.endCallback(nil) })
		}
	}
	s.record("close batch", s.on.SendBatch(s.ctx, &batch).Close())
}

func (s diffPgx) endCallback(err error) error {
	if s.outsideTx(diffPlace{}); s.oneIn(8) {
		return errors.New("the callback failed")
	}
	return err
}

// begin cancels its context at once, which in pgx does not end the transaction.
func (s diffPgx) begin() diffTx {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	tx, err := s.on.Begin(ctx)
	if s.record("begin", err); err != nil {
		return nil
	}
	return diffPgx{s.diffProgram, tx}
}

func (s diffPgx) commit() error   { return s.on.(pgx.Tx).Commit(s.ctx) }
func (s diffPgx) rollback() error { return s.on.(pgx.Tx).Rollback(s.ctx) }

func (s diffPgx) cancel() {
	ctx, cancel := context.WithCancel(s.ctx)
	cancel()
	s.record("cancelled commit", errors.Is(s.on.(pgx.Tx).Commit(ctx), context.Canceled))
}

type diffPgxRows struct {
	*diffProgram
	rows pgx.Rows
}

func (r diffPgxRows) next() bool {
	if !r.rows.Next() {
		r.record("end", r.rows.Err())
		return false
	}
	switch fields := r.rows.FieldDescriptions(); r.IntN(4) {
	case 0:
		values, err := r.rows.Values()
		r.record("values", append(values, err)...)
	case 1:
		r.record("raw values", r.rows.RawValues(), fmt.Sprint(fields))
	default:
		_ = r.scan("row", r.rows.Scan, len(fields), new(any))
	}
	return true
}

func (r diffPgxRows) close() {
	r.rows.Close()
	r.record("close", r.rows.Next(), r.rows.Err(), r.rows.CommandTag())
}
