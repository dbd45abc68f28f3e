package integration

import (
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const remedyForSecondPool = "pass that *sql.DB to both"

// requireRejection runs f in each kind of handler of an inbox on pool, and ignores the error of f.
func (b *bank) requireRejection(pool *sql.DB, remedy string, f func(context.Context) error) {
	b.t.Helper()
	var logs lockedbuffer.Buffer
	inbox, handler := b.openOn(pool, logTo(&logs), noFailures), withRepositories(ignoringError(f))

	_, err := inbox.Process(b.t.Context(), payment(0), handler)
	require.ErrorContains(b.t, err, remedy)
	require.Equal(b.t, consume.NotApplied, consume.OutcomeOf(err))

	for _, respond := range []http.Handler{responding(ignoringError(f)), responding(f)} {
		e := b.serve(middlewareOn(inbox).Wrap(respond))
		require.GreaterOrEqual(b.t, e.post(payment(0)).status, http.StatusBadRequest)
		require.Contains(b.t, e.logs.String(), remedy)
	}
	require.Zero(b.t, b.rows("messages"))

	q := b.consume(inbox, newQueue(payment(0)), handler)
	requireDeadLetters(b.t, q, consume.ErrAttemptsExhausted)
	require.Contains(b.t, logs.String(), remedy)
	b.requireBalances()
}

// Both pools have one connection, so asking for a second one would never end.
func TestWriteThroughASecondJoinedPoolFails(t *testing.T) {
	test := func(t *testing.T, second *joinedBank) {
		pool := second.poolOf(1)
		inbox := second.openOn(pool)
		for name, write := range writesOf(second) {
			_, err := second.openOn(pool).Process(t.Context(), payment(0), withRepositories(write))
			require.ErrorContains(t, err, remedyForSecondPool, name)
			_, err = second.once(inbox, payment(0), withRepositories(ignoringError(write)))
			require.ErrorContains(t, err, remedyForSecondPool, name)
		}
		second.requireRejection(pool, remedyForSecondPool, writesOf(second)["statement"])
	}
	onEach(t, allDialects, func(t *testing.T, b *bank) { test(t, b.impatiently().join(false)) })
	t.Run("pgx", func(t *testing.T) { onNativeJoin(t, test) })
}

func TestBatchThatWritesThroughASecondDatabaseOfOnePgxPoolFails(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		pool, err := pgxpool.NewWithConfig(t.Context(), b.poolConfig("pool_max_conns=8"))
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		inbox := b.openOn(b.closing(stdlib.OpenDBFromPool(pool)), noFailures)
		joined := repositoryOfPgx(kvpgx.Join(pool, b.closing(stdlib.OpenDBFromPool(pool))))
		q := b.consumeTogether(inbox, creditAll(func(ctx context.Context, _ *sql.Tx, _ []consume.Message) error {
			_ = joined.credit(ctx, accounts-1)
			return nil
		}), payments(2)...)
		requireDeadLetters(t, q.queue, consume.ErrAttemptsExhausted, consume.ErrAttemptsExhausted)
		b.requireBalances()
	})
}

func TestSecondJoinedPoolAcceptsReadsAndUnrelatedWrites(t *testing.T) {
	onEachJoin(t, serverDialects, func(t *testing.T, second *joinedBank) {
		_, err := second.bank.open().Process(t.Context(), payment(0), withRepositories(func(ctx context.Context) error {
			require.NoError(t, repositoryOfSQL(second.pool).credit(ctx, 0), "the pool itself")
			require.NoError(t, second.credit(t.Context(), 1), "an unrelated request")
			_, err := second.read(ctx, allAccounts)
			return err
		}))
		require.NoError(t, err)
		second.requireBalances(payments(2)...)
	})
}

// otherBank has its own schema, database or file.
func (b *bank) otherBank(dialect sqlinbox.Dialect) *bank {
	other := &bank{database: newDatabase(b.t, dialect, sharedServers[dialect]), decisions: map[string]int{}}
	require.NoError(b.t, sqlinbox.CreateSchema(b.t.Context(), other.db, dialect))
	other.createAccounts(accounts)
	return other
}

// The handler holds its pool's only connection, and has open rows on it.
func TestJoinedPoolOfAnotherDatabaseAcceptsWrites(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.openOn(b.poolOf(1))
		// A query in MySQL's dialect would abort the other pool's transaction on PostgreSQL.
		otherDialect := sqlinbox.Dialect(choose(b.Dialect == sqlinbox.MySQL, string(sqlinbox.Postgres), string(sqlinbox.SQLite)))
		for i, dialect := range []sqlinbox.Dialect{b.Dialect, otherDialect} {
			other := b.otherBank(dialect).join(false)
			_, err := inbox.Process(t.Context(), payment(i), func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
				err := repositoryOfSQL(tx).each(ctx, allAccounts+" LIMIT 2", func(string) error {
					return other.open(ctx, 0).commit()
				})
				require.NoError(t, err)
				return credit(ctx, tx, m)
			})
			require.NoError(t, err)
			other.requireBalances(payment(0), payment(0))
		}
		b.requireBalances(payments(2)...)
	})
}

// The identity that the inbox has recorded is outdated, as it would be after a restart of the server.
func TestSecondJoinedPoolIsComparedWithTheInboxsCurrentSession(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		settings := b.poolConfig("pool_max_conns=4")
		settings.ConnConfig.RuntimeParams["search_path"] = b.Name + "_later," + b.Name
		pool := b.closing(stdlib.OpenDB(*settings.ConnConfig))
		second := repositoryOfSQL(b.closing(sqlidempotent.Join(b.closing(stdlib.OpenDB(*settings.ConnConfig)))))
		inbox := b.openOn(pool)
		b.exec("CREATE SCHEMA " + b.Name + "_later") // It becomes the current schema, and has no tables.
		b.await("the rejection", func() bool {       // On a slow machine, the first write may not wait for the verdict.
			m := consume.Message{Key: rand.Text()}
			_, err := inbox.Process(t.Context(), m, withRepositories(func(ctx context.Context) error { return second.credit(ctx, 0) }))
			return err != nil && strings.Contains(err.Error(), remedyForSecondPool)
		})
	})
}

func TestSecondJoinedPoolIsRecognizedUnderATenantsRole(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		role := b.Name + "_tenant"
		b.exec("CREATE ROLE "+role, "GRANT USAGE ON SCHEMA "+b.Name+" TO "+role, "GRANT ALL ON accounts TO "+role)
		second := b.closing(sqlidempotent.Join(b.poolOf(2)))
		_, err := b.open().Process(t.Context(), payment(0), withRepositories(func(ctx context.Context) error {
			tx, err := second.BeginTx(ctx, nil)
			require.NoError(t, err)
			defer tx.Rollback()
			require.NoError(t, execute(tx, "SET LOCAL ROLE "+role))
			return repositoryOfSQL(tx).credit(ctx, 0)
		}))
		require.ErrorContains(t, err, remedyForSecondPool)
	})
}

func beginning(r *repository) sqlinbox.Handler {
	return withRepositories(func(ctx context.Context) error {
		tx, err := r.begin(ctx, sql.LevelDefault)
		if err != nil {
			return err
		}
		return tx.commit()
	})
}

// twiceOpened returns an inbox and a joined pool that have two *sql.DB of a pgxpool with one connection.
func (b *bank) twiceOpened() (*sqlinbox.Inbox, *repository) {
	pool, err := pgxpool.NewWithConfig(b.t.Context(), b.poolConfig("pool_max_conns=1"))
	require.NoError(b.t, err)
	b.t.Cleanup(pool.Close)
	joined := kvpgx.Join(pool, b.closing(stdlib.OpenDBFromPool(pool)))
	return b.openOn(b.closing(stdlib.OpenDBFromPool(pool))), repositoryOfPgx(joined)
}

// Under a backlog, the handlers hold every connection, so the wrong wiring cannot even be examined.
func TestWrongWiringOnAFullPoolFailsInsteadOfHanging(t *testing.T) {
	slow.Test(t)
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		const remedy = "to both sqlinbox.Open and Join"
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var handlers sync.WaitGroup
		defer handlers.Wait()

		first, beginner := b.twiceOpened()
		handlers.Go(func() {
			_, err := first.Process(ctx, payment(0), beginning(beginner))
			assert.ErrorContains(t, err, remedy)
		})
		second, writer := b.twiceOpened()
		handlers.Go(func() {
			write := func(ctx context.Context) error { return writer.credit(ctx, 1) }
			_, err := second.Process(ctx, payment(1), withRepositories(write))
			assert.ErrorContains(t, err, remedy)
		})

		pool := b.poolOf(1)
		inbox := b.openOn(pool)
		tx, err := pool.Begin()
		require.NoError(t, err)
		defer tx.Rollback()
		_, err = inbox.Once(ctx, tx, payment(2), beginning(repositoryOfSQL(b.closing(sqlidempotent.Join(pool)))))
		require.ErrorContains(t, err, remedy)
	})
}

// silent connects only after an outage of 11 s, which is longer than a handler waits for a full pool.
type silent struct{ driver.Connector }

func (s silent) Connect(ctx context.Context) (driver.Conn, error) {
	select {
	case <-time.After(11 * time.Second):
		return s.Connector.Connect(ctx)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestHandlerWaitsThroughTheOutageOfAnotherDatabase(t *testing.T) {
	slow.Test(t)
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		connector, err := b.otherBank(b.Dialect).connector()
		require.NoError(t, err)
		pool := b.closing(sql.OpenDB(silent{connector}))
		pool.SetMaxOpenConns(1)
		other := repositoryOfSQL(b.closing(sqlidempotent.Join(pool)))
		_, err = b.open().Process(t.Context(), payment(0), beginning(other))
		require.NoError(t, err)
	})
}

// unreachable fails to connect while down is set.
type unreachable struct {
	driver.Connector
	down atomic.Bool
}

func (u *unreachable) Connect(ctx context.Context) (driver.Conn, error) {
	if u.down.Load() {
		return nil, errDeclined
	}
	return u.Connector.Connect(ctx)
}

func TestFailedComparisonOfASecondJoinedPoolIsNoVerdict(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		connector, err := b.impatiently().connector()
		require.NoError(t, err)
		server := &unreachable{Connector: connector}
		second := repositoryOfSQL(b.closing(sqlidempotent.Join(b.closing(sql.OpenDB(server)))))
		inbox, write := b.open(), withRepositories(func(ctx context.Context) error { return second.credit(ctx, 0) })

		server.down.Store(true)
		_, err = inbox.Process(t.Context(), payment(0), write)
		require.ErrorIs(t, err, errDeclined)
		server.down.Store(false)
		_, err = inbox.Process(t.Context(), payment(0), write)
		require.ErrorContains(t, err, remedyForSecondPool)
	})
}
