package integration

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// pgxCredit credits an account, adds an event, and then calls after.
func pgxCredit(outbox *sqloutbox.Outbox, after func(pgx.Tx, consume.Message) error) kvpgx.Handler {
	return func(ctx context.Context, tx pgx.Tx, m consume.Message) ([]byte, error) {
		account, amount := parse(m)
		_, err := tx.Exec(ctx, "UPDATE accounts SET balance = balance + $1 WHERE id = $2", amount, account)
		if err := errors.Join(err, kvpgx.Add(ctx, outbox, tx, event(m.Key))); err != nil {
			return nil, err
		}
		return []byte("credited"), after(tx, m)
	}
}

func TestPgxOnce(t *testing.T) {
	skipWithoutDatabase(t, onlyPostgres)
	for _, mode := range []string{"cache_statement", "exec", "simple_protocol"} {
		t.Run(mode, func(t *testing.T) {
			onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
				ctx := t.Context()
				pool, err := pgxpool.NewWithConfig(ctx, b.poolConfig("default_query_exec_mode="+mode))
				require.NoError(t, err)
				t.Cleanup(pool.Close)
				db := b.closing(stdlib.OpenDBFromPool(pool))
				inbox, outbox, declined := b.openOn(db), b.openOutboxOn(db, "events"), errors.New("declined")
				tx, err := pool.Begin(ctx)
				require.NoError(t, err)
				defer tx.Rollback(ctx)
				once := func(m consume.Message, result error) (consume.Receipt, error) {
					return kvpgx.Once(ctx, inbox, tx, m, pgxCredit(outbox, func(pgx.Tx, consume.Message) error { return result }))
				}
				for _, duplicate := range []bool{false, true} {
					receipt, err := once(ordered(0, "a", 2), nil)
					require.NoError(t, err)
					require.Equal(t, consume.Receipt{Duplicate: duplicate, Result: []byte("credited")}, receipt)
				}
				_, err = once(payment(1), declined)
				require.ErrorIs(t, err, declined)
				_, err = once(ordered(2, "a", 1), nil)
				require.ErrorIs(t, err, consume.ErrStale)
				require.NoError(t, tx.Commit(ctx))
				_, err = once(payment(3), nil)
				require.ErrorContains(t, err, "already ended")
				b.requireBalances(payment(0))
				require.Equal(t, []string{"payment-0"}, b.drain(outbox))
			})
		})
	}
}

func TestPgxRunAppliesEachMessageOnceWhateverItsFirstAttemptDoes(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		ctx, db := t.Context(), b.openFromPool()
		mistakes := []func(pgx.Tx) error{
			func(pgx.Tx) error { return errors.New("failed") },
			func(pgx.Tx) error { panic("bug") },
			func(tx pgx.Tx) error { return tx.Rollback(ctx) },
			func(tx pgx.Tx) error { return errors.Join(tx.Commit(ctx), errors.New("failed")) },
			func(tx pgx.Tx) error { _, _ = tx.Exec(ctx, "SELECT 1/0"); return nil },
			func(tx pgx.Tx) error { _, err := tx.Query(ctx, "SELECT 'left open'"); return err },
			func(tx pgx.Tx) error { return tx.Conn().Close(ctx) },
		}
		outbox, messages := b.openOutboxOn(db, "events"), payments(len(mistakes))
		var first sync.Map
		h := pgxCredit(outbox, func(tx pgx.Tx, m consume.Message) error {
			if _, retried := first.LoadOrStore(m.Key, tx); retried {
				return nil
			}
			account, _ := parse(m)
			return mistakes[account](tx)
		})
		b.consume(b.openOn(db), newQueue(append(messages, messages...)...), kvpgx.Adapt(h))
		b.requireBalances(messages...)
		b.awaitStatus(outbox, int64(len(messages)), 0)
		for _, tx := range first.Range {
			_, err := tx.(pgx.Tx).Exec(ctx, "SELECT 1")
			require.ErrorIs(t, err, pgx.ErrTxClosed)
		}
	})
}

type statementCounter struct{ comments atomic.Int64 }

func (c *statementCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	if strings.HasPrefix(q.SQL, "-- the inbox") {
		c.comments.Add(1)
	}
	return ctx
}

func (*statementCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func TestPgxRunSendsNoEmptyStatementsForEachMessage(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		config, counter := b.poolConfig().ConnConfig, new(statementCounter)
		config.Tracer = counter
		db := b.closing(stdlib.OpenDB(*config))
		db.SetMaxOpenConns(1)
		var earlier []pgx.Tx
		h := pgxCredit(b.openOutboxOn(db, "events"), func(tx pgx.Tx, m consume.Message) (err error) {
			for _, old := range earlier {
				_, err := old.Exec(t.Context(), "SELECT 1")
				assert.ErrorIs(t, err, pgx.ErrTxClosed)
			}
			if m.Key == payment(5).Key {
				tx, err = tx.Begin(t.Context())
			}
			earlier = append(earlier, tx)
			return err
		})
		b.consume(b.openOn(db), newQueue(payments(20)...), kvpgx.Adapt(h))
		b.requireBalances(payments(20)...)
		require.LessOrEqual(t, counter.comments.Load(), int64(5))
	})
}

func TestPgxRunNamesAnotherDriver(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		q := newQueue(payment(0))
		err := b.open().Run(t.Context(), q, kvpgx.Adapt(pgxCredit(nil, nil)))
		require.ErrorIs(t, err, consume.ErrInvalid)
		require.ErrorContains(t, err, "connections are of type")
		require.Zero(t, q.acked)
	})
}
