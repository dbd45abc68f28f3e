package integration

import (
	"bytes"
	"context"
	"database/sql"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

func (b *bank) growthStatements(marker string) string {
	return doctest.Blocks(b.t, "docs/sql/growth.md", marker)[0].Text
}

func (b *bank) partition() {
	b.exec(strings.Replace(b.growthStatements("partition"), "TO app", "TO "+b.Name, 1))
}

func TestPartitionedTable(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres}, func(t *testing.T, b *bank) {
		b.testConversion(b.partition)
		require.EqualValues(t, 16, b.number("SELECT COUNT(DISTINCT tableoid) FROM kvonce_inbox_messages"))
	})
}

func TestPartitioningKeepsTheKeysOfOpenTransactions(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres}, func(t *testing.T, b *bank) {
		tx, operator := b.begin(), b.connect(b.address)
		_, err := b.open().Once(t.Context(), tx, payment(0), credit)
		require.NoError(t, err)
		_, err = operator.Exec("SET default_transaction_isolation = 'repeatable read'")
		require.NoError(t, err)
		script, converted := strings.Replace(b.growthStatements("partition"), "TO app", "TO postgres", 1), make(chan error, 1)
		go func() {
			_, err := operator.Exec(script)
			converted <- err
		}()
		b.await("the conversion's lock", func() bool {
			return b.number("SELECT COUNT(*) FROM pg_locks WHERE NOT granted AND relation = to_regclass('kvonce_inbox_messages')") > 0
		})
		require.NoError(t, tx.Commit())
		require.NoError(t, <-converted)
		require.EqualValues(t, 1, b.rows("messages"))
	})
}

// testConversion converts the tables under a running worker that does not own them, and then uses
// every call of the inbox.
func (b *bank) testConversion(convert func()) {
	b.exec("CREATE ROLE "+b.Name+" LOGIN", "GRANT USAGE ON SCHEMA "+b.Name+" TO "+b.Name,
		"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA "+b.Name+" TO "+b.Name)
	restricted := b.address
	restricted.Restricted = true
	db, messages := b.connect(restricted), payments(200)
	for i := range messages {
		messages[i].Entity, messages[i].Sequence = messages[i].Key, 2
	}
	q := newQueue(messages[:100]...)
	stop := b.start(b.openOn(db), q, credit)
	b.await("the first message", func() bool { return b.observed("processed") > 0 })
	convert()
	q.publish(messages[:100]...)
	b.await("the acknowledgements", q.drained)
	stop()
	b.requireBalances(messages[:100]...)

	require.NoError(b.t, sqlinbox.CreateSchema(b.t.Context(), db, b.Dialect))
	inbox := b.openOn(db)
	b.requireBatchesCommit(inbox, append(slices.Clone(messages), ordered(200, messages[0].Entity, 1)), 100)
	b.exportExpireAndImport(inbox, 401)
	for _, m := range []client.Message{messages[0], messages[199]} {
		receipt, err := b.once(inbox, m, credit)
		require.NoError(b.t, err)
		require.Equal(b.t, client.Receipt{Duplicate: true, Result: []byte("credited " + m.Key)}, receipt)
	}
	_, err := b.once(inbox, ordered(201, messages[199].Entity, 1), credit)
	require.ErrorIs(b.t, err, client.ErrStale)
	b.requireBalances(messages...)
}

// requireBatchesCommit counts the handled messages, because those of a failed batch would succeed alone.
func (b *bank) requireBatchesCommit(inbox *sqlinbox.Inbox, messages []client.Message, fresh int64) {
	var handled, calls atomic.Int64
	q := newQueue(messages...)
	defer b.startBatches(inbox, q, func(ctx context.Context, tx *sql.Tx, batch []client.Message) (map[string][]byte, error) {
		calls.Add(1)
		handled.Add(int64(len(batch)))
		return creditAll(nil)(ctx, tx, batch)
	})()
	b.await("the acknowledgements", q.drained)
	require.Equal(b.t, fresh, handled.Load())
	require.Less(b.t, calls.Load(), fresh, "every message ran alone")
}

func (b *bank) exportExpireAndImport(inbox *sqlinbox.Inbox, rows int64) {
	var export bytes.Buffer
	_, err := inbox.Export(b.t.Context(), &export, inboxfile.ExportOptions{})
	require.NoError(b.t, err)
	b.exec("UPDATE kvonce_inbox_messages SET expires_at = 1", "UPDATE kvonce_inbox_entities SET expires_at = 1")
	deleted, err := inbox.Cleanup(b.t.Context())
	require.NoError(b.t, err)
	require.Equal(b.t, rows, deleted)
	_, err = inbox.Import(b.t.Context(), &export, inboxfile.ImportOptions{})
	require.NoError(b.t, err)
	require.Equal(b.t, rows, b.rows("messages")+b.rows("entities"))
}
