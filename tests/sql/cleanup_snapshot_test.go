package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// cleanBesideSnapshot returns the index entries that PostgreSQL read and the seconds, both for each key.
// Three keys share each expiry, so batches end within a tie.
func cleanBesideSnapshot(t testing.TB, dialect sqlinbox.Dialect, start func() (*sqlserver.Server, error), keys int,
) (entries, seconds float64) {
	b := &bank{database: newDatabase(t, dialect, start)}
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, dialect))
	for i := range 3 {
		b.fill(i*keys, keys/3, 0, 1)
	}
	keys -= keys % 3
	snapshot := b.begin()
	defer snapshot.Rollback()
	isolate := choose(dialect == sqlinbox.Postgres, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; ", "")
	require.NoError(t, execute(snapshot, isolate+"SELECT * FROM kvonce_inbox_schema"))

	db := b.connect(b.address)
	inbox, started := b.openOn(db), time.Now()
	deleted, err := inbox.Cleanup(t.Context())
	seconds = time.Since(started).Seconds() / float64(keys)
	require.NoError(t, err)
	require.EqualValues(t, keys, deleted)
	require.NoError(t, db.Close()) // A connection reports its statistics when it closes.
	if dialect != sqlinbox.Postgres {
		return 0, seconds
	}
	const statistic = "SELECT SUM(%s) FROM pg_stat_user_%s WHERE relid = to_regclass('kvonce_inbox_messages')"
	b.await("the statistics", func() bool { return b.number(fmt.Sprintf(statistic, "n_tup_del", "tables")) == deleted })
	return float64(b.number(fmt.Sprintf(statistic, "idx_tup_read", "indexes"))) / float64(keys), seconds
}

// It is not parallel, because its snapshot would keep other tests' deleted rows too.
func TestCleanupBesideSnapshotReadsEachKeyAFewTimes(t *testing.T) {
	entries, _ := cleanBesideSnapshot(t, sqlinbox.Postgres, sharedServers[sqlinbox.Postgres], 30_000)
	require.Less(t, entries, 10.0)
}

// BenchmarkCleanup compares the cost for each key at two sizes, beside a snapshot such as that of a dump.
// Use -benchtime 1x.
func BenchmarkCleanup(b *testing.B) {
	onDurableServers(b, func(b *testing.B, dialect sqlinbox.Dialect, server func() (*sqlserver.Server, error)) {
		var ratios, rates []float64
		for range *rounds {
			fewEntries, few := cleanBesideSnapshot(b, dialect, server, *perRound)
			manyEntries, many := cleanBesideSnapshot(b, dialect, server, 10**perRound)
			ratios, rates = append(ratios, many/few), append(rates, 1/many)
			if dialect == sqlinbox.Postgres {
				b.ReportMetric(fewEntries, "entries/key")
				b.ReportMetric(manyEntries, "entries/key-at-10x")
			}
		}
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(median(ratios), "time-at-10x/time")
		b.ReportMetric(median(rates), "keys/s")
		b.Logf("time-at-10x/time %.2f", ratios)
	})
}
