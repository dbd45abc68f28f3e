package integration

import (
	"context"
	"database/sql"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

const escapeWarning = "call Process instead"

// SQLite is missing, because its joined pool could not write while the transaction of Once is open.
func TestOnceWarnsOnceOfAJoinedPool(t *testing.T) {
	onEachWideJoin(t, serverDialects, func(t *testing.T, j *joinedBank) {
		for name, use := range map[string]func(context.Context) error{
			"write":       func(ctx context.Context) error { return j.credit(ctx, 0) },
			"transaction": func(ctx context.Context) error { return j.open(ctx, 0).commit() },
			"read": func(ctx context.Context) error {
				_, err := j.read(ctx, allAccounts)
				return err
			},
		} {
			var logs lockedbuffer.Buffer
			inbox := j.openOn(j.pool, logTo(&logs))
			for _, key := range []string{name + "1", name + "2"} {
				_, err := j.once(inbox, consume.Message{Key: key}, withRepositories(use))
				require.NoError(t, err)
			}
			require.Equal(t, 1, strings.Count(logs.String(), escapeWarning), name)
			require.Contains(t, logs.String(), "reads need a second connection")
		}
		j.requireBalances(payment(0), payment(0), payment(0), payment(0))
	})
}

func TestOnceDoesNotWarnOfCorrectPrograms(t *testing.T) {
	onEachWideJoin(t, serverDialects, func(t *testing.T, j *joinedBank) {
		var logs lockedbuffer.Buffer
		ctx, inbox := t.Context(), j.openOn(j.pool, logTo(&logs))

		otherPool := repositoryOfSQL(j.closing(sqlidempotent.Join(j.connect(j.address))))
		_, err := j.once(inbox, payment(0), withRepositories(func(ctx context.Context) error {
			return otherPool.credit(ctx, 0)
		}))
		require.NoError(t, err)

		var ended context.Context
		_, err = j.once(inbox, payment(1), withRepositories(func(ctx context.Context) error {
			ended = ctx
			return nil
		}))
		require.NoError(t, err)
		require.NoError(t, j.credit(ended, 1), "a statement after the handler has returned")

		joinedTx, err := j.closing(sqlidempotent.Join(j.pool)).Begin()
		require.NoError(t, err)
		_, err = inbox.Once(ctx, joinedTx, payment(2), credit)
		require.NoError(t, err)
		require.NoError(t, joinedTx.Commit())

		var nested sqlinbox.Handler = func(ctx context.Context, tx *sql.Tx, _ consume.Message) ([]byte, error) {
			_, err := inbox.Once(ctx, tx, payment(3), withRepositories(func(ctx context.Context) error {
				return j.credit(ctx, 3)
			}))
			return nil, err
		}
		_, err = inbox.Process(ctx, consume.Message{Key: "outer"}, nested)
		require.NoError(t, err)

		j.requireBalances(payments(4)...)
		require.NotContains(t, logs.String(), escapeWarning)
	})
}

// A handler may assert the type of its context, as many do with a *gin.Context.
func TestOnceWithoutAJoinedPoolPassesOnItsOwnContext(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		_, err := b.once(b.open(), payment(0), withRepositories(func(ctx context.Context) error {
			require.Same(t, t.Context(), ctx)
			return nil
		}))
		require.NoError(t, err)
	})
}
