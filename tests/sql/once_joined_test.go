package integration

import (
	"cmp"
	"context"
	"database/sql"
	"os"
	"os/exec"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

const remedyInOnce = "call Process instead"

// writesOf returns the ways in which a handler can apply payment(0) through a joined pool.
func writesOf(j *joinedBank) map[string]func(context.Context) error {
	const update = "UPDATE accounts SET balance = balance + 1"
	inTransaction := func(statementContext func(context.Context) context.Context) func(context.Context) error {
		return func(ctx context.Context) error {
			tx := j.open(ctx)
			return cmp.Or(tx.credit(statementContext(ctx), 0), tx.commit())
		}
	}
	writes := map[string]func(context.Context) error{
		"statement": func(ctx context.Context) error { return j.credit(ctx, 0) },
		"query": func(ctx context.Context) error {
			_, err := j.read(ctx, update)
			return err
		},
		"transaction":                     inTransaction(func(ctx context.Context) context.Context { return ctx }),
		"transaction without the context": inTransaction(func(context.Context) context.Context { return j.t.Context() }),
	}
	if j.native == nil {
		return writes
	}
	writes["batch"] = func(ctx context.Context) error {
		var batch pgx.Batch
		batch.Queue(allAccounts)
		batch.Queue(update)
		return j.native.SendBatch(ctx, &batch).Close()
	}
	writes["copy"] = func(ctx context.Context) error {
		rows := pgx.CopyFromRows([][]any{{accounts, 1}})
		_, err := j.native.CopyFrom(ctx, pgx.Identifier{"accounts"}, []string{"id", "balance"}, rows)
		return err
	}
	writes["nested transaction"] = func(ctx context.Context) error {
		return pgx.BeginFunc(ctx, j.native, func(tx pgx.Tx) error {
			return pgx.BeginFunc(ctx, tx, func(nested pgx.Tx) error { return repositoryOfPgx(nested).credit(ctx, 0) })
		})
	}
	return writes
}

// ignoringError returns a handler that succeeds whatever f returns.
func ignoringError(f func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		_ = f(ctx)
		return nil
	}
}

// impatiently keeps a write that is wrongly sent from waiting for SQLite's lock.
func (b *bank) impatiently() *bank {
	b.Impatient = b.Dialect == sqlinbox.SQLite
	return b
}

func onEachImpatientJoin(t *testing.T, test func(*testing.T, *joinedBank)) {
	onEach(t, allDialects, func(t *testing.T, b *bank) { test(t, b.impatiently().joinPoolOf(4, false)) })
	t.Run("pgx", func(t *testing.T) {
		onEach(t, onlyPostgres, func(t *testing.T, b *bank) { test(t, b.joinPoolOf(4, true)) })
	})
}

func TestOnceFailsIfItsHandlerWritesThroughAJoinedPool(t *testing.T) {
	onEachImpatientJoin(t, func(t *testing.T, j *joinedBank) {
		for name, write := range writesOf(j) {
			hidingError := func(ctx context.Context) error { return cmp.Or(ignoringError(write)(ctx), errDeclined) }
			for _, handler := range []func(context.Context) error{write, ignoringError(write), hidingError} {
				_, err := j.once(j.keys.Inbox, payment(0), withRepositories(handler))
				require.ErrorContains(t, err, remedyInOnce, name)
				require.Equal(t, consume.NotApplied, consume.OutcomeOf(err), name)
			}
		}
		j.requireBalances()
		require.Zero(t, j.rows("messages"))
	})
}

// Otherwise a wiring mistake would dead-letter every message, or wait forever.
func TestRejectedWriteIsAnOrdinaryFailureWhateverTheHandlerReturns(t *testing.T) {
	onEachImpatientJoin(t, func(t *testing.T, j *joinedBank) {
		givingUp := func(ctx context.Context) error { return consume.GiveUp(writesOf(j)["statement"](ctx)) }
		_, err := j.once(j.keys.Inbox, payment(0), withRepositories(givingUp))
		require.ErrorContains(t, err, remedyInOnce)
		require.False(t, consume.IsGiveUp(err))
	})
}

func TestOnceRejectsAJoinedWriteWithoutASecondConnection(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		tx, err := j.pool.Begin()
		require.NoError(t, err)
		defer tx.Rollback()
		_, err = j.keys.Inbox.Once(t.Context(), tx, payment(0), withRepositories(writesOf(j)["statement"]))
		require.ErrorContains(t, err, remedyInOnce)
	})
}

func TestOnceAcceptsReadsThroughAJoinedPool(t *testing.T) {
	onEachImpatientJoin(t, func(t *testing.T, j *joinedBank) {
		_, err := j.once(j.keys.Inbox, payment(0), func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
			reader := j.open(ctx)
			for _, r := range []*repository{j.repository, reader} {
				_, err := r.read(ctx, "SELECT trim('a; UPDATE b SET c = 1') FROM accounts")
				require.NoError(t, err)
			}
			require.NoError(t, reader.commit())
			return credit(ctx, tx, m)
		})
		require.NoError(t, err)
		j.requireBalances(payment(0))
	})
}

// SQLite is missing, because nothing else can write while the transaction of Once is open.
func TestOnceAcceptsWritesThatAreNotItsHandlersJoinedOnes(t *testing.T) {
	onEachWideJoin(t, serverDialects, func(t *testing.T, j *joinedBank) {
		var ended context.Context
		_, err := j.once(j.keys.Inbox, payment(0), withRepositories(func(ctx context.Context) error {
			ended = ctx
			require.NoError(t, repositoryOfSQL(j.pool).credit(ctx, 0), "the pool itself")
			require.NoError(t, j.credit(t.Context(), 1), "an unrelated request")
			return nil
		}))
		require.NoError(t, err)
		require.NoError(t, j.credit(ended, 2), "a statement after the handler has returned")
		j.requireBalances(payments(3)...)
	})
}

func TestOnceAcceptsItsOwnTransactionOnAJoinedPool(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		ctx, inbox := t.Context(), j.keys.Inbox
		if j.native != nil {
			require.NoError(t, pgx.BeginFunc(ctx, j.native, func(tx pgx.Tx) error {
				_, err := kvpgx.Once(ctx, inbox, tx, payment(0), func(ctx context.Context, tx pgx.Tx, _ consume.Message) ([]byte, error) {
					return nil, repositoryOfPgx(tx).credit(ctx, 0)
				})
				return err
			}))
		} else {
			joinedTx, err := j.closing(sqlidempotent.Join(j.pool)).Begin()
			require.NoError(t, err)
			_, err = inbox.Once(ctx, joinedTx, consume.Message{Key: "first"}, nestingOnce(inbox, payment(0), credit))
			require.NoError(t, err)
			require.NoError(t, joinedTx.Commit())
		}

		joining := withRepositories(func(ctx context.Context) error { return j.credit(ctx, 1) })
		_, err := inbox.Process(ctx, consume.Message{Key: "second"}, nestingOnce(inbox, payment(1), joining))
		require.NoError(t, err)
		j.requireBalances(payments(2)...)
	})
}

func nestingOnce(inbox *sqlinbox.Inbox, m consume.Message, inner sqlinbox.Handler) sqlinbox.Handler {
	return func(ctx context.Context, tx *sql.Tx, _ consume.Message) ([]byte, error) {
		_, err := inbox.Once(ctx, tx, m, inner)
		return nil, err
	}
}

// A handler may assert the type of its context, as many do with a *gin.Context. The test needs a
// process in which no other test has joined a pool.
func TestOnceWithoutAJoinedPoolPassesOnItsOwnContext(t *testing.T) {
	const isolated = "KVONCE_TEST_WITHOUT_JOINED_POOLS"
	if os.Getenv(isolated) == "" {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), isolated+"=1")
		output, err := child.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return
	}
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		_, err := b.once(b.open(), payment(0), withRepositories(func(ctx context.Context) error {
			require.Same(t, t.Context(), ctx)
			return nil
		}))
		require.NoError(t, err)
	})
}
