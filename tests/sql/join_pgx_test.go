package integration

import (
	"cmp"
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
)

func onNativeJoin(t *testing.T, test func(*testing.T, *joinedBank)) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) { test(t, b.join(true)) })
}

func TestPgxJoinCoversBatchesCopiesAndTheOutbox(t *testing.T) {
	onNativeJoin(t, func(t *testing.T, j *joinedBank) {
		j.bank.exec("CREATE TABLE copies (id integer)")
		outbox := j.openOutboxOn(j.pool, "events")
		for _, result := range []error{errDeclined, nil} {
			got, _ := j.request(func(ctx context.Context) error {
				var b pgx.Batch
				b.Queue(allAccounts).Query(func(ids pgx.Rows) error {
					_, err := j.native.CopyFrom(ctx, pgx.Identifier{"copies"}, []string{"id"}, ids)
					return err
				})
				b.Queue("INSERT INTO copies VALUES (-1)")
				return cmp.Or(j.native.SendBatch(ctx, &b).Close(),
					outbox.AddWith(ctx, sqlidempotent.Tx(ctx), event("through Tx")),
					pgx.BeginFunc(ctx, j.native, func(tx pgx.Tx) error {
						objects := tx.LargeObjects()
						id, err := objects.Create(ctx, 0)
						return cmp.Or(err, objects.Unlink(ctx, id), kvpgx.Add(ctx, outbox, tx, event("native")))
					}), result)
			})
			require.Equal(t, result == nil, got == created, got.body)
		}
		require.EqualValues(t, accounts+1, j.number("SELECT COUNT(*) FROM copies"))
		require.ElementsMatch(t, []string{"through Tx", "native"}, j.drain(outbox))
	})
}

func TestPgxJoinRejectsWhatWouldEndTheRequestsTransaction(t *testing.T) {
	onNativeJoin(t, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			var b pgx.Batch
			b.BeginTx(pgx.TxOptions{})
			assert.ErrorContains(t, j.native.SendBatch(ctx, &b).Close(), "call BeginTx first")
			_, err := j.native.BeginTx(ctx, pgx.TxOptions{CommitQuery: "COMMIT"})
			assert.ErrorContains(t, err, "CommitQuery")
			return j.credit(ctx, 0)
		})
		j.requireBalances(payment(0))
	})
}

// The handler has the connection itself, so another request must never get it.
func TestPgxJoinClosesTheConnectionOfAStuckHandler(t *testing.T) {
	onNativeJoin(t, func(t *testing.T, j *joinedBank) {
		j.keys.Timeout = time.Second
		j.await("a handler that gets its connection in time", func() (reached bool) {
			got, _ := j.request(func(ctx context.Context) error {
				tx, err := j.native.Begin(ctx)
				if err != nil || repositoryOfPgx(tx).credit(ctx, 0) != nil {
					return err
				}
				conn := tx.Conn()
				if reached = conn != nil; reached {
					assert.NoError(t, repositoryOfSQL(j.db).credit(context.Background(), 0)) // It waits for the row.
					for range 20 {
						assert.Error(t, repositoryOfPgx(conn).credit(context.Background(), 1))
					}
				}
				return nil
			})
			require.Equal(t, 503, got.status)
			return reached
		})
		j.requireBalances(payment(0))
	})
}

func TestPgxAdaptRejectsJoinedStatementsInsteadOfWaiting(t *testing.T) {
	onNativeJoin(t, func(t *testing.T, j *joinedBank) {
		h := kvpgx.Adapt(func(ctx context.Context, tx pgx.Tx, _ consume.Message) ([]byte, error) {
			_, err := j.read(ctx, allAccounts)
			assert.ErrorContains(t, err, "omit Adapt")
			return nil, repositoryOfPgx(tx).credit(ctx, 0)
		})
		j.consume(j.keys.Inbox, newQueue(payment(0)), func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
			_, err := h(ctx, tx, m)
			return nil, cmp.Or(err, j.credit(ctx, 2))
		})
		j.requireBalances(payment(0), payment(2))
	})
}

func TestPgxJoinRejectsTheDatabaseOfAnotherPool(t *testing.T) {
	onNativeJoin(t, func(t *testing.T, j *joinedBank) {
		other, err := pgxpool.NewWithConfig(t.Context(), j.poolConfig("application_name=other"))
		require.NoError(t, err)
		defer other.Close()
		got, _ := j.request(func(ctx context.Context) error { return repositoryOfPgx(kvpgx.Join(other, j.pool)).credit(ctx, 0) })
		require.Contains(t, got.body, "different connection strings")
	})
}

// New2 removes the pool's own settings from the string of its connections.
func TestPgxJoinAcceptsAPoolFromNew2(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		open := func(settings string) *pgxpool.Pool {
			dsn := b.server.PostgresDSN() + " options=-csearch_path=" + b.Name + " " + settings
			pool, err := pgxpool.New2(t.Context(), dsn, pgxpool.Options{})
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			return pool
		}
		pool := open("pool_max_conns=1")
		db := b.closing(stdlib.OpenDBFromPool(pool))
		creditThrough := func(pool *pgxpool.Pool) reply {
			repository := repositoryOfPgx(kvpgx.Join(pool, db))
			credit := responding(func(ctx context.Context) error { return repository.credit(ctx, 0) })
			return b.serve(middlewareOn(b.openOn(db)).Wrap(credit)).putWithoutKey(payment(0))
		}
		require.Contains(t, creditThrough(open("application_name=other")).body, "different connection strings")
		require.Equal(t, created, creditThrough(pool))
		b.requireBalances(payment(0))
	})
}

func TestPgxJoinAcceptsAPoolThatRotatesItsConnectionString(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		config := b.poolConfig("pool_max_conns=1")
		config.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
			*c = *b.poolConfig("application_name=rotated").ConnConfig
			return nil
		}
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		db := b.closing(stdlib.OpenDBFromPool(pool))
		credit := responding(func(ctx context.Context) error { return repositoryOfPgx(kvpgx.Join(pool, db)).credit(ctx, 0) })
		require.Equal(t, created, b.serve(middlewareOn(b.openOn(db)).Wrap(credit)).post(payment(0)))
	})
}

func TestPgxJoinDecodesRegisteredTypesInsideARecord(t *testing.T) {
	onNativeJoin(t, func(t *testing.T, j *joinedBank) {
		j.bank.exec("CREATE TYPE mood AS ENUM ('calm')")
		j.requireCommit(func(ctx context.Context) error {
			return pgx.BeginFunc(ctx, j.native, func(tx pgx.Tx) error {
				mood, err := tx.Conn().LoadType(ctx, "mood")
				if err != nil {
					return err
				}
				tx.Conn().TypeMap().RegisterType(mood)
				var record any
				err = tx.QueryRow(ctx, "SELECT ROW('calm'::mood)").Scan(&record)
				assert.Equal(t, []any{"calm"}, record)
				return err
			})
		})
	})
}
