package integration

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

func TestRelayWarnsOfUnrelayedEventsInOtherSchemas(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		prefix := sqloutbox.WithTablePrefix(b.Name) // Other tests use the same server.
		withEvent := func(outbox, change string) *bank {
			tenant := b.tenant()
			tenant.add(tenant.openOutboxOn(tenant.db, outbox, prefix), "a")
			tenant.exec("UPDATE " + b.Name + "_events SET created_at = created_at " + change)
			return tenant
		}
		locked, relayed := withEvent("events", "- 60000"), withEvent("events", "- 60000")
		recent, foreign := withEvent("events", "+ 600000"), withEvent("other", "- 60000")
		forgotten := withEvent("events", "- 60000")
		publish, awaitArrival, open := relayed.gate("a")
		defer open()
		relayed.relay(relayed.openOutbox(prefix), publish)
		awaitArrival()
		_, err := locked.begin().Exec("LOCK TABLE " + b.Name + "_events" + choose(b.Dialect == sqlinbox.MySQL, " WRITE", ""))
		require.NoError(t, err)

		b.openOutbox(prefix) // Creating the tables logs the names of other schemas too.
		var log lockedbuffer.Buffer
		var d destination
		outbox := b.openOutbox(prefix, sqloutbox.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		b.add(outbox, "own")
		b.relay(outbox, d.publish)
		b.awaitStatus(outbox, 0, 0)
		// The lock uses up one check's time, so the relay must continue after it in the next one.
		b.await("the warning", func() bool { return strings.Contains(log.String(), forgotten.Name) })
		require.Contains(t, log.String(), "use WithSchema to run a relay for each schema, or to add all events to one schema")
		for _, tenant := range []*bank{locked, relayed, recent, foreign} {
			require.NotContains(t, log.String(), tenant.Name)
		}
	})
}
