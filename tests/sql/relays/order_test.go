package relays

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqloutbox"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/relayprocess"
	"github.com/kvonce/kvonce/client/consume"
)

// Add stores an empty order key as NULL, but an INSERT by hand may not.
func TestEmptyOrderKeyIsPublished(t *testing.T) {
	onEach(t, func(f *fixture) {
		f.add(append(series("healthy", "", 250), independent("healthy", "other ", 10)...)...)
		f.start(func(_ context.Context, a attempt) error {
			if a.Key == "/100" && len(f.attemptsOf(a.Key)) == 1 {
				return errRefused
			}
			return nil
		})
		f.awaitSettled("healthy", 260)
		f.awaitRows(0, "1 = 1")
	}, everyDialect)
}

func TestMalformedRowDoesNotStopOthers(t *testing.T) {
	onEach(t, func(f *fixture) {
		changes := []string{"headers = '['", "failures = -3"}
		if f.Dialect == sqloutbox.SQLite { // Its columns accept any type.
			changes = append(changes, "created_at = CURRENT_TIMESTAMP", "created_at = 1.5", "failures = 'x'", "retry_at = 1.5")
		}
		f.add(independent("healthy", "before ", 4)...)
		for _, change := range changes {
			f.add(event{key: change, topic: "malformed"})
			f.exec("UPDATE kvonce_outbox_events SET " + change + " WHERE id = " +
				fmt.Sprint(f.number("SELECT MAX(id) FROM kvonce_outbox_events")))
		}
		f.add(independent("healthy", "after ", 4)...)
		f.start(func(_ context.Context, a attempt) error {
			if a.Topic == "malformed" && len(f.attemptsOf(a.Key)) == 1 {
				return errRefused
			}
			return nil
		})
		f.awaitSettled("healthy", 8)
		f.awaitRows(0, "headers <> '['")
		f.awaitRows(1, "failures > 0")
	}, everyDialect)
}

func TestLateCommitWithALowerIDIsPublished(t *testing.T) {
	onEach(t, func(f *fixture) {
		f.add(append(series("blocked", "m", 250), series("blocked", "n", 250)...)...) // so that a pass has pages
		f.postpone("event_key LIKE '%/0'")
		tx, err := f.db.BeginTx(f.t.Context(), nil)
		require.NoError(f.t, err)
		f.addIn(tx, event{"late/0", "late", "a"}, event{"late/1", "late", "a"}, event{"late", "late", nil})
		f.add(independent("early", "early ", 500)...)
		f.start(byTopic)
		f.awaitSettled("early", 500)
		require.Empty(f.t, f.attemptsOf("late"))
		require.NoError(f.t, tx.Commit())
		f.awaitSettled("late", 3)
	}, onlyServers)
}

func TestOrderDoesNotDependOnTheLease(t *testing.T) { onEach(t, testOrderWithTwoActiveRelays) }

func TestOrderDoesNotDependOnTheLeaseWithoutIndex(t *testing.T) {
	onEach(t, withoutIndex(testOrderWithTwoActiveRelays))
}

// Both relays get the lease whenever they ask for it. The fixture checks the order.
func testOrderWithTwoActiveRelays(f *fixture) {
	topics := []string{"red", "green", "blue"}
	var attempts [2]atomic.Int64
	f.Concurrency = 8 // Batches wait for slots, and topics for admission.
	for i := range attempts {
		f.start(unreliable(&attempts[i]))
	}
	added := 0
	f.await("both relays to do their share", func() bool {
		f.releaseLease()
		f.skipBackoff()
		if f.count("outbox = 'events'") < 500 {
			events := make([]event, 100)
			for i := range events {
				added++
				orderKey := fmt.Sprint("key ", rand.N(1+rand.N(30)))
				events[i] = event{fmt.Sprint(orderKey, "/", added), topics[rand.N(len(topics))], orderKey}
			}
			f.add(events...)
		}
		return min(attempts[0].Load(), attempts[1].Load()) > 500
	})
	f.await("an empty outbox", func() bool {
		f.releaseLease()
		f.skipBackoff()
		return f.count("outbox = 'events'") == 0
	})
	require.Equal(f.t, added, f.settledOf("red")+f.settledOf("green")+f.settledOf("blue"))
}

func unreliable(attempts *atomic.Int64) relayprocess.Publisher {
	return func(context.Context, attempt) error {
		attempts.Add(1)
		time.Sleep(rand.N(5 * time.Millisecond))
		switch n := rand.N(100); {
		case n == 0:
			return consume.GiveUp(errRefused)
		case n < 5:
			return errRefused
		}
		return nil
	}
}
