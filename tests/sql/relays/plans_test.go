package relays

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

func TestFailuresDoNotScanAGrownTable(t *testing.T) { onEach(t, testGrownTable, onlyPostgres) }

func testGrownTable(f *fixture) {
	// A driver prepares a statement after up to 5 calls, and PostgreSQL can keep its plan after 5 more.
	const early, late, backlog = 15, 50, 10_000
	f.exec("ALTER TABLE kvonce_outbox_events SET (autovacuum_enabled = off)")
	f.add(slices.Concat(independent("down", "a", early), independent("hopeless", "b", early))...)
	f.exec("ANALYZE kvonce_outbox_events")
	start := time.Now()
	relay := f.start(func(_ context.Context, a attempt) error {
		if a.Topic == "hopeless" {
			return consume.GiveUp(errRefused)
		}
		return errRefused
	})
	f.awaitRows(0, "failures = 0")
	f.exec(fmt.Sprintf(`INSERT INTO kvonce_outbox_events (outbox, event_key, topic, headers, body, created_at)
		SELECT 'other', n, '', '{}', '', 0 FROM generate_series(1, %d) AS n`, backlog))
	f.add(slices.Concat(independent("down", "c", late), independent("hopeless", "d", late))...)
	f.await("the failures", func() bool { // This query must not scan the table either.
		var untried int
		tx, err := f.db.Begin()
		require.NoError(f.t, err)
		_, err = tx.Exec("SET LOCAL enable_seqscan = off")
		require.NoError(f.t, err)
		const query = "SELECT COUNT(*) FROM kvonce_outbox_events WHERE outbox = 'events' AND failures = 0"
		require.NoError(f.t, tx.QueryRow(query).Scan(&untried))
		require.NoError(f.t, tx.Commit())
		return untried == 0
	})
	f.stop(relay)
	require.Greater(f.t, f.rowsRead(), late, "the database must count rows")
	counts := int64(time.Since(start) / (15 * time.Second)) // Each count of the backlog may scan the table.
	scanned := f.number("SELECT seq_tup_read FROM pg_stat_user_tables WHERE relname = 'kvonce_outbox_events'")
	f.t.Logf("scanned %d rows", scanned)
	require.Less(f.t, scanned, 5*backlog*(counts+2))
}

// SQLite does not count rows, but its plans depend only on the last ANALYZE.
func TestSQLiteUsesIndexesDespiteOldStatistics(t *testing.T) {
	f := newFixture(t, programs[0], sqloutbox.SQLite)
	f.db.SetMaxOpenConns(1) // Other connections would keep their statistics.
	f.add(independent("topic", "a", 12)...)
	f.exec("ANALYZE")
	for _, name := range []string{"due", "unordered", "keys", "skip", "fail", "park"} {
		statement := strings.NewReplacer("?", "1", "{now}", "1").Replace(f.statement(name))
		rows, err := f.db.Query("EXPLAIN QUERY PLAN " + statement)
		require.NoError(t, err)
		for rows.Next() {
			var step string
			require.NoError(t, rows.Scan(new(int), new(int), new(int), &step))
			require.NotRegexp(t, "^SCAN (b|kvonce|e USING)", step, name)
		}
		require.NoError(t, rows.Err())
	}
}

// statement returns the text of a relay's statement in the fixture's dialect.
func (f *fixture) statement(name string) string {
	for section := range strings.SplitSeq(doctest.Read(f.t, "client/sqloutbox/sql/relay.sql"), "-- name: ") {
		header, text, _ := strings.Cut(section, "\n")
		if strings.HasPrefix(header, name+" ") && strings.Contains(header, string(f.Dialect)) {
			text, _, _ = strings.Cut(text, "\n--")
			return strings.TrimSpace(text)
		}
	}
	f.t.Fatalf("there is no statement %q", name)
	return ""
}

// PostgreSQL rejects the cached plans with the same SQLSTATE as Citus uses for a distributed outbox.
func TestChangedColumnTypeDoesNotStopTheRelay(t *testing.T) {
	onEach(t, testChangedColumnType, onlyPostgres)
}

func testChangedColumnType(f *fixture) {
	f.start(byTopic)
	for range 7 { // The driver must have prepared the statements.
		f.awaitRound()
	}
	f.exec("ALTER TABLE kvonce_outbox_events ALTER event_key TYPE varchar(300)")
	f.awaitRound()
}
