package integration

import (
	"context"
	"database/sql"
	"errors"
	"math"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func ordered(i int, entity string, sequence uint64) client.Message {
	m := payment(i)
	m.Entity, m.Sequence = entity, sequence
	return m
}

func TestAwkwardKeysAreDistinct(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		long := strings.Repeat("k", 4095)
		var messages []client.Message
		for i, key := range []string{"a", "A", "a ", "a  ", "a\x00", "a\x00b", "\x00", "\xff", "\xfe", "\u00e4", "a\u0308",
			"ß", "ss", "😀", "😁", "1", "01", "1.0", "'; --", "?", "$1", "%", long, long + "a", long + "b"} {
			m := ordered(i, key, 1)
			m.Key = key
			messages = append(messages, m)
		}
		requireDeadLetters(t, b.consume(b.open(), newQueue(slices.Concat(messages, messages)...), credit))
		b.requireBalances(messages...)
		require.EqualValues(t, 2, b.number("SELECT COUNT(*) FROM kvonce_inbox_messages WHERE LENGTH(message_key) = 4096"))

		q := b.consume(b.open(), newQueue(client.Message{}, client.Message{Key: long + "ab"}), credit)
		requireDeadLetters(t, q, client.ErrInvalid, client.ErrInvalid)
	})
}

func TestConsumersAreIndependent(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var applied []client.Message
		for _, name := range [][2]string{{"a", "bc"}, {"ab", "c"}, {"AB", "c"}, {strings.Repeat("\xff", 1024), "c"}} {
			inbox, err := sqlinbox.Open(t.Context(), b.db, b.Dialect, name[0])
			require.NoError(t, err)
			m := ordered(0, "entity", 1)
			m.Key = name[1]
			_, err = b.once(inbox, m, credit)
			require.NoError(t, err)
			applied = append(applied, m)
		}
		b.requireBalances(applied...)
	})
}

func TestConflictsAreDeadLettered(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, original, reencoded, other := b.open(), payment(0), payment(1), payment(2)
		original.Fingerprint = []byte("order 1")
		reencoded.Key, reencoded.Fingerprint, other.Key = original.Key, original.Fingerprint, original.Key
		b.consume(inbox, newQueue(original), credit)
		requireDeadLetters(t, b.consume(inbox, newQueue(reencoded, other), credit), client.ErrConflict)
		b.requireBalances(original)
		require.Equal(t, map[string]int{"processed": 1, "duplicate": 1, "conflict": 1}, b.decisions)
	})
}

func TestStaleMessagesAreDropped(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var messages []client.Message
		for i, sequence := range []uint64{0, 9, 0, 10, 10, 2, math.MaxUint64 - 1, 11, math.MaxUint64} {
			messages = append(messages, ordered(i, "account", sequence))
		}
		requireDeadLetters(t, b.consume(b.open(), newQueue(slices.Concat(messages, messages)...), credit))
		b.requireBalances(messages[0], messages[1], messages[3], messages[6], messages[8])
		require.Equal(t, map[string]int{"processed": 5, "duplicate": 5, "stale": 8}, b.decisions)
	})
}

func TestFirstMessagesOfAnEntityAreSerialized(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, q, tx := b.open(noFailures), newQueue(), b.begin()
		b.start(inbox, q, credit)
		_, err := inbox.Once(t.Context(), tx, ordered(0, "new", 2), credit)
		require.NoError(t, err)
		q.publish(ordered(1, "new", 1))
		b.awaitBlocked("entities")
		require.NoError(t, tx.Commit())
		b.await("the acknowledgement", q.drained)
		b.requireBalances(payment(0))
		require.Equal(t, 1, b.observed("stale"))
	})
}

func TestRejectedMessagesStayRejectedUntilRetried(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		messages := []client.Message{ordered(0, "account", 1), payment(1), payment(2)}
		q := b.consume(inbox, newQueue(messages...), creditThen(func(*sql.Tx, client.Message) error {
			return client.GiveUp(errors.New("bad \x00\xff payment"))
		}))
		requireDeadLetters(t, q, client.ErrDead, client.ErrDead, client.ErrDead)
		requireDeadLetters(t, b.consume(inbox, newQueue(payment(1)), credit), client.ErrDead)
		_, err := b.once(inbox, payment(1), credit)
		require.ErrorContains(t, err, "bad \x00 payment")
		require.Zero(t, b.number("SELECT COUNT(*) FROM kvonce_inbox_entities WHERE last_sequence <> ''"))
		replay := func() string {
			report, err := inbox.Replay(ctx, q, credit)
			require.NoError(t, err)
			return report.String()
		}
		require.Equal(t, "applied 0, duplicates 0, skipped 3 (rejected 3)", replay())
		b.requireBalances()

		q.age = 2 * sqlinbox.DefaultRetention // The rows of rejected and readmitted messages do not expire.
		require.NoError(t, inbox.Retry(ctx, payment(0).Key))
		require.Equal(t, "applied 1, duplicates 0, skipped 2 (rejected 2)", replay())
		readmitted, err := inbox.RetryAll(ctx)
		require.NoError(t, err)
		require.EqualValues(t, 2, readmitted)
		require.Equal(t, "applied 2, duplicates 1, skipped 0", replay())
		require.ErrorIs(t, inbox.Retry(ctx, payment(0).Key), client.ErrNotFound)

		b.exec("UPDATE kvonce_inbox_messages SET expires_at = 0")
		require.Equal(t, "applied 0, duplicates 0, skipped 3 (too_old 3)", replay())
		b.requireBalances(messages...)
	})
}

func TestFailuresAreCountedAcrossWorkers(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var calls atomic.Int64
		failing := creditThen(func(*sql.Tx, client.Message) error {
			calls.Add(1)
			return errors.New("no")
		})
		limit := sqlinbox.WithMaxAttempts(3)
		stop := b.start(b.open(limit, sqlinbox.WithBackoff(time.Hour, time.Hour)), newQueue(payment(0)), failing)
		b.await("a failure", func() bool { return b.observed("handler_failed") == 1 })
		stop()
		require.Zero(t, b.rows("messages"))
		requireDeadLetters(t, b.consume(b.open(limit), newQueue(payment(0)), failing), client.ErrAttemptsExhausted)
		require.EqualValues(t, 3, calls.Load())
		require.Zero(t, b.rows("failures"))
		b.requireBalances()
	})
}

func TestRetryLaterDoesNotCount(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var calls atomic.Int64
		q := newQueue()
		q.redelivered = true // Attempts that end must not count as crashes either.
		q.publish(payment(0))
		b.consume(b.open(noFailures), q, creditThen(func(*sql.Tx, client.Message) error {
			if calls.Add(1) < 8 {
				return client.RetryLater(errors.New("down"))
			}
			return nil
		}))
		requireDeadLetters(t, q)
		b.requireBalances(payment(0))
		require.Zero(t, b.rows("failures"))
	})
}

func TestOnceReturnsTheStoredResult(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		for _, duplicate := range []bool{false, true} {
			receipt, err := b.once(inbox, ordered(0, "account", 2), credit)
			require.NoError(t, err)
			require.Equal(t, client.Receipt{Duplicate: duplicate, Result: []byte("credited payment-0")}, receipt)
		}
		_, err := b.once(inbox, client.Message{Key: payment(0).Key}, credit)
		require.ErrorIs(t, err, client.ErrConflict)
		_, err = b.once(inbox, ordered(1, "account", 1), credit)
		require.ErrorIs(t, err, client.ErrStale)
		require.Equal(t, client.NotApplied, client.OutcomeOf(err))
		b.requireBalances(payment(0))

		result := make([]byte, sqlinbox.MaxResultBytes+1)
		large := func(context.Context, *sql.Tx, client.Message) ([]byte, error) { return result, nil }
		_, err = b.once(inbox, payment(2), large)
		require.ErrorIs(t, err, client.ErrResultTooLarge)
		result = result[1:]
		for range 2 {
			receipt, err := b.once(inbox, payment(2), large)
			require.NoError(t, err)
			require.Equal(t, len(result), len(receipt.Result))
		}
	})
}

func TestOnceUndoesOnlyItsOwnChanges(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox, tx := t.Context(), b.open(), b.begin()
		_, err := credit(ctx, tx, payment(0))
		require.NoError(t, err)
		declined := errors.New("declined")
		_, err = inbox.Once(ctx, tx, payment(1), creditThen(func(tx *sql.Tx, _ client.Message) error {
			_, err := inbox.Once(ctx, tx, payment(2), credit)
			require.NoError(t, err)
			return declined
		}))
		require.ErrorIs(t, err, declined)
		require.Equal(t, client.NotApplied, client.OutcomeOf(err))
		_, err = inbox.Once(ctx, tx, payment(3), creditThen(func(tx *sql.Tx, _ client.Message) error {
			return execute(tx, "INSERT INTO accounts VALUES (0, 0)")
		}))
		require.Error(t, err)
		require.PanicsWithValue(t, "bug", func() {
			_, _ = inbox.Once(ctx, tx, payment(4), creditThen(func(*sql.Tx, client.Message) error { panic("bug") }))
		})
		cancelled, cancel := context.WithCancel(ctx)
		_, err = inbox.Once(cancelled, tx, payment(5), creditThen(func(*sql.Tx, client.Message) error { cancel(); return nil }))
		require.ErrorIs(t, err, context.Canceled)
		require.NoError(t, tx.Commit())
		b.requireBalances(payment(0))
		require.Zero(t, b.rows("messages"))
	})
}

func TestOnceNeedsAnOpenTransaction(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox, tx := t.Context(), b.open(), b.begin()
		_, err := inbox.Once(ctx, tx, payment(0), creditThen(func(tx *sql.Tx, _ client.Message) error {
			return execute(tx, "ROLLBACK")
		}))
		require.ErrorContains(t, err, "must not commit, roll back")
		require.Equal(t, client.Unknown, client.OutcomeOf(err))
		_, err = inbox.Once(ctx, tx, payment(0), credit)
		require.ErrorIs(t, err, client.ErrInvalid)
		_ = tx.Rollback() // SQLite reports that no transaction is open.
		_, err = inbox.Once(ctx, tx, payment(0), credit)
		require.ErrorIs(t, err, client.ErrInvalid)
		b.requireBalances()
		require.Zero(t, b.rows("messages"))
	})
}

func TestHandlerErrorIsNotTheVerdict(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, declined := b.open(), &os.PathError{Err: errors.New("declined")}
		_, err := b.once(inbox, ordered(0, "account", 2), credit)
		require.NoError(t, err)
		_, stale := b.once(inbox, ordered(1, "account", 1), credit)
		for i, verdict := range []error{client.ErrStale, client.ErrConflict, client.ErrUncertain, client.ErrDead} {
			failing := creditThen(func(*sql.Tx, client.Message) error {
				return client.GiveUp(errors.Join(stale, verdict, declined))
			})
			_, err := b.once(inbox, payment(2+i), failing)
			require.NotErrorIs(t, err, verdict)
			require.ErrorIs(t, err, declined)
			require.ErrorAs(t, err, new(*os.PathError))

			q := b.consume(inbox, newQueue(payment(2+i)), failing)
			requireDeadLetters(t, q, client.ErrDead)
			require.NotErrorIs(t, q.deadLetters()[0].reason, client.ErrStale)
		}
		require.Equal(t, 1, b.observed("stale"))
		b.requireBalances(payment(0))
	})
}

func TestDiscardFreesARejectedKey(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		q := b.consume(inbox, newQueue(payments(2)...), giveUp)
		require.NoError(t, inbox.Retry(ctx, payment(1).Key))

		corrected := []client.Message{payment(2), payment(3)}
		for i := range corrected {
			corrected[i].Key = payment(i).Key
			require.NoError(t, inbox.Discard(ctx, corrected[i].Key))
		}
		requireDeadLetters(t, b.consume(inbox, newQueue(corrected...), credit))
		require.ErrorIs(t, inbox.Discard(ctx, corrected[0].Key), client.ErrNotFound)
		report, err := inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		require.Equal(t, "applied 0, duplicates 0, skipped 2 (conflict 2)", report.String())
		b.requireBalances(corrected...)
	})
}
