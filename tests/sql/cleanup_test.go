package integration

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func TestEachRowHasItsOwnExpiry(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		lasting, brief := b.open(), b.open(sqlinbox.WithRetention(time.Millisecond))
		b.consume(lasting, newQueue(ordered(0, "shared", 1)), credit)
		expiry := time.UnixMilli(b.number("SELECT expires_at FROM kvonce_inbox_messages"))
		require.WithinDuration(t, time.Now().Add(sqlinbox.DefaultRetention), expiry, 10*time.Minute)

		b.start(brief, newQueue(ordered(1, "shared", 2), ordered(2, "brief", 1)), credit)
		b.await("the automatic cleanup", func() bool {
			return b.observed("processed") == 3 && b.rows("messages") == 1 && b.rows("entities") == 1
		})
		b.consume(lasting, newQueue(ordered(0, "shared", 1), ordered(1, "shared", 2)), credit)
		b.requireBalances(payments(3)...)
		require.Equal(t, 1, b.observed("stale"), "the entity outlives its message")
		require.Greater(t, b.number("SELECT expires_at FROM kvonce_inbox_entities"), expiry.Add(time.Hour).UnixMilli())
	})
}

func TestSeveralWorkersCleanUpTogether(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.fill(0, 2200, 0, 0)
		b.fill(2200, 100, time.Now().Add(time.Hour).UnixMilli(), 0)
		b.exec("INSERT INTO kvonce_inbox_failures (id, consumer, message_key, expires_at) VALUES ('id', 'c', 'k', 0)")
		var deleted atomic.Int64
		var cleaners sync.WaitGroup
		for range 3 {
			inbox := b.open()
			cleaners.Go(func() {
				n, err := inbox.Cleanup(t.Context())
				assert.NoError(t, err)
				deleted.Add(n)
			})
		}
		cleaners.Wait()
		require.EqualValues(t, 2201, deleted.Load())
		require.EqualValues(t, 100, b.rows("messages"))
	})
}

func TestCleanupDoesNotWaitForOpenTransactions(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		for i, entity := range []string{"busy", "idle"} {
			_, err := b.once(inbox, ordered(i, entity, 1), credit)
			require.NoError(t, err)
		}
		b.exec("UPDATE kvonce_inbox_messages SET expires_at = 0", "UPDATE kvonce_inbox_entities SET expires_at = 0")
		tx := b.begin()
		_, err := inbox.Once(t.Context(), tx, ordered(2, "busy", 2), credit)
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		deleted, err := inbox.Cleanup(ctx)
		require.NoError(t, err)
		require.EqualValues(t, 3, deleted)
		require.NoError(t, tx.Commit())
		require.EqualValues(t, 1, b.rows("entities"))
	})
}

func TestCleanupPassesManyLockedRowsWithOneExpiry(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres}, func(t *testing.T, b *bank) {
		b.fill(0, 600, 1, 0)
		b.fill(600, 10, 2, 0)
		require.NoError(t, execute(b.begin(), "SELECT FROM kvonce_inbox_messages WHERE expires_at = 1 FOR UPDATE"))
		deleted, err := b.open().Cleanup(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 10, deleted)
	})
}

// Once the row is gone, the message is new again. Exactly one of the waiting copies applies it.
func TestCopiesWaitForACleanupInProgress(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		q := newQueue(payment(0))
		b.start(b.open(noFailures), q, credit, client.WithConcurrency(3))
		b.await("the acknowledgement", q.drained)
		tx := b.begin()
		require.NoError(t, execute(tx, "DELETE FROM kvonce_inbox_messages"))
		q.publish(payment(0), payment(0), payment(0))
		b.awaitBlocked("messages")
		require.NoError(t, tx.Commit())
		b.await("the acknowledgements", q.drained)
		requireDeadLetters(t, q)
		b.requireBalances(payment(0), payment(0))
	})
}

func TestCleanupRacesDuplicates(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, q := b.open(noFailures, sqlinbox.WithRetention(time.Millisecond)), newQueue()
		b.start(inbox, q, credit, client.WithConcurrency(3))
		for round := 0; round < 30 || b.observed("processed") < 5 || b.observed("duplicate") < 5; round++ {
			q.publish(payment(0), payment(0), payment(0))
			_, err := inbox.Cleanup(t.Context())
			require.NoError(t, err)
			b.await("the acknowledgements", q.drained)
		}
		requireDeadLetters(t, q)
		_, amount := parse(payment(0))
		require.Equal(t, amount*int64(b.observed("processed")), b.number("SELECT SUM(balance) FROM accounts"))
	})
}

func TestEntityOutlivesItsUnfinishedMessage(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		rejected, uncertain := ordered(0, "a", 5), ordered(1, "b", 5)
		q := b.consume(inbox, newQueue(rejected, uncertain), func(_ context.Context, tx *sql.Tx, m client.Message) ([]byte, error) {
			if m.Key == uncertain.Key {
				return nil, tx.Commit()
			}
			return nil, client.GiveUp(errors.New("no"))
		})
		later := []client.Message{ordered(2, "a", 6), ordered(3, "b", 6), ordered(4, "c", 6)}
		b.consume(inbox, newQueue(later...), credit)
		b.exec(fmt.Sprint("UPDATE kvonce_inbox_entities SET expires_at = expires_at - ", 100*sqlinbox.DefaultRetention.Milliseconds()))
		_, err := inbox.Cleanup(ctx)
		require.NoError(t, err)

		require.NoError(t, inbox.Retry(ctx, rejected.Key))
		require.NoError(t, inbox.ResolveNotApplied(ctx, uncertain.Key))
		report, err := inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		require.Equal(t, "applied 0, duplicates 0, skipped 2 (stale 2)", report.String())
		b.requireBalances(later...)
		require.EqualValues(t, 2, b.rows("entities"))
	})
}
