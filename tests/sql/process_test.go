package integration

import (
	"cmp"
	"context"
	"database/sql"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// withRepositories adapts a function that uses only a joined pool.
func withRepositories(f func(context.Context) error) sqlinbox.Handler {
	return func(ctx context.Context, _ *sql.Tx, _ consume.Message) ([]byte, error) { return nil, f(ctx) }
}

func (j *joinedBank) process(m consume.Message, f func(context.Context) error) (consume.Receipt, error) {
	return j.keys.Inbox.Process(j.t.Context(), m, withRepositories(f))
}

func logTo(logs *lockedbuffer.Buffer) sqlinbox.Option {
	return sqlinbox.WithLogger(slog.New(slog.NewTextHandler(logs, nil)))
}

func requireFailure(t *testing.T, err, target error, outcome consume.Outcome) {
	t.Helper()
	require.ErrorIs(t, err, target)
	require.Equal(t, outcome, consume.OutcomeOf(err), "the outcome of %v", err)
}

func TestProcessCommitsJoinedWritesWithTheKey(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		write := func(ctx context.Context) error {
			return cmp.Or(j.credit(ctx, 0), j.open(ctx, 1).commit(), j.open(ctx, 2).rollback())
		}
		_, err := j.process(payment(0), func(ctx context.Context) error { return cmp.Or(write(ctx), errDeclined) })
		requireFailure(t, err, errDeclined, consume.NotApplied)
		_, err = j.process(payment(0), func(ctx context.Context) error { panic(cmp.Or(write(ctx), errDeclined)) })
		require.ErrorContains(t, err, "handler panicked: declined")
		j.requireBalances()

		for _, duplicate := range []bool{false, true} {
			receipt, err := j.process(payment(0), write)
			require.NoError(t, err)
			require.Equal(t, duplicate, receipt.Duplicate)
		}
		j.requireBalances(payments(2)...)
	})
}

func TestProcessCommitsAnEventThatAJoinedTransactionAdds(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, outbox, joined := b.open(), b.openOutbox(), b.closing(sqlidempotent.Join(b.db))
		addEvent := func(ctx context.Context) error {
			tx, err := joined.BeginTx(ctx, nil)
			require.NoError(t, err)
			require.NoError(t, outbox.Add(ctx, tx, sqloutbox.Event{Key: "paid", Topic: "payments"}))
			return tx.Commit()
		}
		_, err := inbox.Process(t.Context(), payment(0), withRepositories(func(ctx context.Context) error {
			return cmp.Or(addEvent(ctx), errDeclined)
		}))
		require.ErrorIs(t, err, errDeclined)
		for range 2 {
			_, err = inbox.Process(t.Context(), payment(0), withRepositories(addEvent))
			require.NoError(t, err)
		}
		require.EqualValues(t, 1, b.number("SELECT COUNT(*) FROM kvonce_outbox_events"))
	})
}

func TestProcessWithANativePgxTransaction(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		inbox := b.openOn(b.openFromPool("pool_max_conns=1"))
		handler := kvpgx.Adapt(func(ctx context.Context, tx pgx.Tx, _ consume.Message) ([]byte, error) {
			return []byte("paid"), repositoryOfPgx(tx).credit(ctx, 0)
		})
		for _, duplicate := range []bool{false, true} {
			receipt, err := inbox.Process(t.Context(), payment(0), handler)
			require.NoError(t, err)
			require.Equal(t, consume.Receipt{Duplicate: duplicate, Result: []byte("paid")}, receipt)
		}
		b.requireBalances(payment(0))
	})
}

func TestProcessReportsWhatItFindsInTheRecord(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		applied, unsequenced := ordered(0, "order", 2), ordered(1, "other", 0)
		for _, m := range []consume.Message{applied, unsequenced} {
			_, err := inbox.Process(ctx, m, credit)
			require.NoError(t, err)
		}
		b.consume(inbox, newQueue(payment(2)), giveUp)
		_, err := inbox.Process(ctx, payment(3), func(_ context.Context, tx *sql.Tx, _ consume.Message) ([]byte, error) {
			return nil, tx.Commit()
		})
		require.Equal(t, consume.Unknown, consume.OutcomeOf(err))

		for _, c := range []struct {
			message consume.Message
			verdict error
		}{
			{consume.Message{Key: applied.Key}, consume.ErrConflict},
			{payment(2), consume.ErrDead},
			{payment(3), consume.ErrUncertain},
			{ordered(4, "order", 1), consume.ErrStale},
			{ordered(5, "other", 0), consume.ErrStale}, // Run would dead-letter it as invalid.
		} {
			_, err := inbox.Process(ctx, c.message, credit)
			require.ErrorIs(t, err, c.verdict)
			require.NotErrorIs(t, err, consume.ErrInvalid)
		}
		require.EqualValues(t, 2, b.number("SELECT COUNT(*) FROM kvonce_inbox_messages WHERE state = 'stale'"))
		b.requireBalances(applied, unsequenced)
	})
}

// unusedDelivery panics if any of its methods is called.
type unusedDelivery struct{ consume.Delivery }

func TestProcessLeavesRetriesAndDeadLettersToTheLoop(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, m := b.open(noFailures), payment(0)
		m.Delivery = unusedDelivery{}
		for _, failure := range []error{
			errDeclined, consume.GiveUp(errDeclined), consume.RetryLater(errDeclined), consume.ErrStale,
		} {
			calls := 0
			_, err := inbox.Process(t.Context(), m, creditThen(func(*sql.Tx, consume.Message) error {
				calls++
				return failure
			}))
			require.Equal(t, consume.NotApplied, consume.OutcomeOf(err))
			require.NotErrorIs(t, err, consume.ErrDead)
			require.NotErrorIs(t, err, consume.ErrStale, "the loop would acknowledge the message")
			require.Equal(t, 1, calls)
		}
		require.Zero(t, b.rows("failures"))
		_, err := inbox.Process(t.Context(), m, credit)
		require.NoError(t, err)
		b.requireBalances(m)
	})
}

func TestProcessRejectsInvalidArguments(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.SQLite}, func(t *testing.T, b *bank) {
		_, err := b.open().Process(t.Context(), consume.Message{}, credit)
		requireFailure(t, err, consume.ErrInvalid, consume.NotApplied)
		_, err = b.open().Process(t.Context(), payment(0), nil)
		requireFailure(t, err, consume.ErrInvalid, consume.NotApplied)
		require.Zero(t, b.rows("messages"))
	})
}

func TestProcessDeletesExpiredKeys(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.fill(0, 10, 1, 0)
		_, err := b.open().Process(t.Context(), payment(0), credit)
		require.NoError(t, err)
		b.await("the cleanup", func() bool { return b.rows("messages") == 1 })
	})
}

func TestProcessInsideAHandlerNamesOnce(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		inbox := j.keys.Inbox
		nested := func(ctx context.Context) error {
			_, err := inbox.Process(ctx, payment(1), credit)
			return err
		}
		_, err := j.process(payment(0), nested)
		require.ErrorContains(t, err, "call Once")
		response, _ := j.request(nested)
		require.Contains(t, response.body, "call Once")
		j.requireBalances()

		var ended context.Context
		_, err = j.process(payment(0), func(ctx context.Context) error {
			ended = ctx
			return nil
		})
		require.NoError(t, err)
		require.NoError(t, nested(ended), "a loop may reuse the context of a handler that has returned")

		afterCommit := make(chan error, 1)
		j.requireCommit(func(ctx context.Context) error {
			sqlidempotent.AfterCommit(ctx, func(ctx context.Context) {
				_, err := inbox.Process(ctx, payment(2), credit)
				afterCommit <- err
			})
			return j.credit(ctx, 3)
		})
		require.NoError(t, <-afterCommit)
		j.requireBalances(payments(4)[1:]...)
	})
}

func TestProcessInsideAHandlerOfAnotherPool(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		other := b.openOn(b.connect(b.address))
		_, err := b.open().Process(t.Context(), payment(0), withRepositories(func(ctx context.Context) error {
			_, err := other.Process(ctx, payment(1), credit)
			return err
		}))
		require.NoError(t, err)
		b.requireBalances(payment(1))
	})
}
