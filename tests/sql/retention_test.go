package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

const oneDay = 24 * time.Hour

// passDays makes every stored time that much older.
func (b *bank) passDays(days int) {
	ms := (time.Duration(days) * oneDay).Milliseconds()
	for _, table := range []string{"messages", "entities", "failures"} {
		b.exec(fmt.Sprintf("UPDATE kvonce_inbox_%s SET expires_at = expires_at - %d", table, ms))
	}
	b.exec(fmt.Sprintf("UPDATE kvonce_inbox_failures SET crashes = crashes - %d WHERE length(message_key) = 0", ms))
}

// retaining opens the consumer's inbox with a retention, and runs its cleanup as a worker would.
func (b *bank) retaining(days int) *sqlinbox.Inbox {
	inbox := b.open(sqlinbox.WithRetention(time.Duration(days) * oneDay))
	b.clean(inbox)
	return inbox
}

func (b *bank) clean(inbox *sqlinbox.Inbox) {
	b.t.Helper()
	_, err := inbox.Cleanup(b.t.Context())
	require.NoError(b.t, err)
}

func (b *bank) apply(inbox *sqlinbox.Inbox, m client.Message) {
	b.t.Helper()
	_, err := b.once(inbox, m, credit)
	require.NoError(b.t, err)
}

// requireLifetime checks that the only row of a table lasts for about that many more days.
func (b *bank) requireLifetime(cleaner *sqlinbox.Inbox, table string, days int) {
	b.t.Helper()
	b.passDays(days - 1)
	b.clean(cleaner)
	require.EqualValues(b.t, 1, b.rows(table), "one day before the end")
	b.passDays(2)
	b.clean(cleaner)
	require.Zero(b.t, b.rows(table), "one day after the end")
}

func TestStoredKeysFollowARaisedRetention(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.apply(b.open(), ordered(0, "a", 1))
		b.passDays(10)
		raised := b.retaining(35)
		b.passDays(10)
		b.clean(raised)
		b.apply(raised, ordered(0, "a", 1))
		b.requireBalances(payment(0))
		b.requireLifetime(raised, "entities", 50)
	})
}

func TestAnotherConsumersCleanupRespectsARaise(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		other, err := sqlinbox.Open(t.Context(), b.db, b.Dialect, "other")
		require.NoError(t, err)
		b.apply(other, payment(1))
		b.apply(b.open(), payment(0))
		b.retaining(35)
		b.requireLifetime(other, "messages", 35)
	})
}

func TestCleanupJobWithoutARetentionKeepsARaise(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.apply(b.open(), payment(0))
		b.retaining(35)
		b.requireLifetime(b.open(), "messages", 35)
	})
}

func TestWorkerThatReturnsToTheDefaultRaisesTheRetention(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.apply(b.retaining(2), payment(0))
		worker := b.open()
		b.apply(worker, payment(0))
		b.requireLifetime(worker, "messages", 14)
	})
}

func TestRaisesAddUp(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.apply(b.retaining(2), payment(0))
		b.retaining(5)
		b.requireLifetime(b.retaining(14), "messages", 14)
	})
}

func TestKeysStoredAfterARaiseAreNotExtended(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		raised := b.retaining(35)
		b.passDays(1)
		b.apply(raised, payment(0))
		b.requireLifetime(raised, "messages", 35)
	})
}

func TestAMistypedRetentionCanBeLowered(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.apply(b.open(), payment(0))
		b.retaining(3500)
		b.requireLifetime(b.retaining(35), "messages", 35)
	})
}

// Each cleanup with the longer retention looks like a new raise.
func TestKeysExpireAlthoughProcessesDisagreeOnTheRetention(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.apply(b.open(), payment(0))
		for range 3 {
			b.retaining(14)
			b.passDays(15)
			b.retaining(35)
		}
		require.Zero(t, b.rows("messages"))
	})
}

func TestARaiseExtendsSeveralBatches(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.fill(0, 1200, time.Now().Add(-time.Hour).UnixMilli(), 1)
		b.fill(1200, 600, time.Now().Add(-time.Minute).UnixMilli(), 0)
		if b.Dialect == sqlinbox.SQLite { // The fixture stores text, which never equals a blob.
			b.exec("UPDATE kvonce_inbox_messages SET consumer = CAST(consumer AS BLOB)")
		}
		b.retaining(35)
		require.EqualValues(t, 1800, b.rows("messages"))
	})
}
