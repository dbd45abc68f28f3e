package integration

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

const remedyForSessionLock = "use pg_advisory_xact_lock"

func (b *bank) sessionLock() string {
	return choose(b.Dialect == sqlinbox.MySQL, "SELECT GET_LOCK(DATABASE(), 0)", "SELECT pg_try_advisory_lock(pg_backend_pid())")
}

func TestSessionLockOnAJoinedPoolFails(t *testing.T) {
	onEachWideJoin(t, serverDialects, func(t *testing.T, j *joinedBank) {
		lock := func(ctx context.Context) error { return j.repository.exec(ctx, j.sessionLock()) }
		_, err := j.once(j.keys.Inbox, payment(0), withRepositories(ignoringError(lock)))
		require.ErrorContains(t, err, remedyForSessionLock)

		j.requireRejection(j.pool, remedyForSessionLock, func(ctx context.Context) error {
			require.NoError(t, j.credit(ctx, 0))
			return lock(ctx)
		})
	})
}

func TestStatementsThatResembleASessionLockRun(t *testing.T) {
	onEachWideJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		_, err := j.process(payment(0), func(ctx context.Context) error {
			if j.Dialect == sqlinbox.Postgres {
				require.NoError(t, j.repository.exec(ctx, "SELECT pg_advisory_xact_lock(pg_backend_pid())"))
			}
			if j.Dialect != sqlinbox.SQLite {
				require.NoError(t, repositoryOfSQL(j.db).exec(ctx, j.sessionLock()), "a plain pool")
				require.NoError(t, j.repository.exec(t.Context(), j.sessionLock()), "an unrelated request")
			}
			require.NoError(t, j.repository.exec(ctx, "UPDATE accounts SET id = id WHERE '#1' = '"+j.sessionLock()+"'"))
			return j.credit(ctx, 0)
		})
		require.NoError(t, err)
		j.requireBalances(payment(0))
	})
}

func TestIgnoredWriteInATransactionOfThePoolFails(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		joined := repositoryOfSQL(b.closing(sqlidempotent.Join(b.db)))
		b.requireRejection(b.db, "pass that context to BeginTx", func(ctx context.Context) error {
			tx, err := joined.begin(t.Context(), sql.LevelDefault)
			require.NoError(t, err)
			defer tx.rollback()
			return tx.credit(ctx, 0)
		})
	})
}

func TestIgnoredWriteInATransactionOfThePgxPoolFails(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		pool, err := pgxpool.NewWithConfig(t.Context(), b.poolConfig("pool_max_conns=4"))
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		db := b.closing(stdlib.OpenDBFromPool(pool))
		joined := kvpgx.Join(pool, db)
		_, err = b.openOn(db).Process(t.Context(), payment(0), withRepositories(func(ctx context.Context) error {
			_ = pgx.BeginFunc(t.Context(), joined, func(tx pgx.Tx) error { return repositoryOfPgx(tx).credit(ctx, 0) })
			return nil
		}))
		require.ErrorContains(t, err, "pass that context to BeginTx")
		b.requireBalances()
	})
}

func TestIgnoredJoinedTransactionInPgxAdaptFails(t *testing.T) {
	onNativeJoin(t, func(t *testing.T, j *joinedBank) {
		handler := kvpgx.Adapt(func(ctx context.Context, _ pgx.Tx, _ consume.Message) ([]byte, error) {
			_, _ = j.begin(ctx, sql.LevelDefault)
			return nil, nil
		})
		_, err := j.keys.Inbox.Process(t.Context(), payment(0), handler)
		require.ErrorContains(t, err, "omit Adapt")
		require.Zero(t, j.rows("messages"))
	})
}

func TestIgnoredJoinedWriteInPgxAdaptFails(t *testing.T) {
	onNativeJoin(t, func(t *testing.T, j *joinedBank) {
		handler := kvpgx.Adapt(func(ctx context.Context, _ pgx.Tx, _ consume.Message) ([]byte, error) {
			_ = j.credit(ctx, 0)
			return nil, nil
		})
		_, err := j.keys.Inbox.Process(t.Context(), payment(0), handler)
		require.ErrorContains(t, err, "omit Adapt")
		require.Zero(t, j.rows("messages"))
	})
}
