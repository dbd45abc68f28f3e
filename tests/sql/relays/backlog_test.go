package relays

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

func TestBusyKeysDoNotStarveOthers(t *testing.T) { onEach(t, testBusyKeys) }

func TestBusyKeysDoNotStarveOthersWithoutIndex(t *testing.T) {
	onEach(t, withoutIndex(testBusyKeys), everyDialect)
}

func testBusyKeys(f *fixture) {
	const backlog = 3000
	f.add(slices.Concat(series("slow", "h", backlog), series("slow", "p", backlog))...)
	f.start(byTopic)
	f.awaitSettled("slow", 1)
	var others []event
	for first := 'a'; first < 'a'+20; first++ { // These sort before, between and after the busy keys.
		others = append(others, series("other", string(first)+" other", 1)...)
	}
	f.add(others...)
	f.await("the other keys", func() bool {
		require.Less(f.t, f.settledOf("slow"), backlog, "only %d other events have arrived", f.settledOf("other"))
		return f.settledOf("other") == len(others) && len(f.attemptsOf("p/0")) > 0
	})
}

func TestBlockedBacklogIsNotReadInEveryRound(t *testing.T) {
	onEach(t, func(f *fixture) {
		const backlog, rounds = 20_000, 40
		f.add(series("down", "m", backlog)...)
		start, relay := time.Now(), f.start(byTopic)
		f.await("a retry", func() bool { return len(f.attemptsOf("m/0")) > 1 })
		for i := range rounds {
			f.add(series("other", fmt.Sprint([]string{"a", "z"}[i%2], i), 1)...)
			f.awaitSettled("other", i+1)
		}
		f.stop(relay)
		if f.Dialect == sqloutbox.SQLite { // It does not count rows.
			return
		}
		// A relay counts its backlog every 15 seconds. It reads a few pages per event and poll interval.
		counts, polls := int(time.Since(start)/(15*time.Second)), int(time.Since(start)/(50*time.Millisecond))
		read := f.rowsRead()
		require.Greater(f.t, read, rounds, "the database must count rows")
		require.Less(f.t, read, 3*backlog*(counts+1)+1000*(polls+2*rounds))
	})
}

// rowsRead counts the rows or index entries that were read from the events, once all relays have ended.
func (f *fixture) rowsRead() int {
	query := "SELECT rows_read FROM information_schema.table_statistics " +
		"WHERE table_schema = DATABASE() AND table_name = 'kvonce_outbox_events'"
	if f.Dialect == sqloutbox.Postgres {
		query = `SELECT seq_tup_read + (SELECT SUM(idx_tup_read) FROM pg_stat_user_indexes i WHERE i.relid = t.relid)
			FROM pg_stat_user_tables t WHERE relname = 'kvonce_outbox_events'`
		f.await("the relay's connections to report their statistics", func() bool {
			return f.number(`SELECT COUNT(*) FROM pg_stat_activity
				WHERE datname = current_database() AND backend_type = 'client backend' AND application_name !~ '^(test|citus)'`) == 0
		})
	} else if sqlserver.MySQLSelected() {
		query = "SELECT count_fetch FROM performance_schema.table_io_waits_summary_by_table " +
			"WHERE object_schema = DATABASE() AND object_name = 'kvonce_outbox_events'"
	}
	return int(f.number(query))
}

// A relay that moves past a key by the wrong comparison or encoding either skips the keys after it
// in every pass, or never gets past it.
func TestPagesEndAtAnyOrderKey(t *testing.T) {
	onEach(t, func(f *fixture) {
		var blocked, free []event
		// U+FFEE sorts before the emoji in UTF-8, and after it in UTF-16.
		for _, key := range []string{"A", "a", `it's 100% \`, "é", "ÿ", "日本", "\uffee", "🔑"} {
			blocked = append(blocked, series("blocked", key, 250)...)
			for _, suffix := range []string{"\x01", " ", "a", "é", "🔑"} {
				free = append(free, series("free", key+suffix, 2)...)
			}
		}
		f.add(blocked...)
		f.postpone("event_key LIKE '%/0'")
		f.add(free...)
		f.start(byTopic)
		f.awaitRows(0, "topic = 'free'")
		require.Equal(f.t, len(free), f.settledOf("free"))
		require.Empty(f.t, f.attemptsOf("blocked"))

		f.skipBackoff()
		f.awaitRows(0, "1 = 1")
		require.Equal(f.t, len(blocked), f.settledOf("blocked"))
	}, everyDialect)
}

func TestBlockedRetriesDoNotHideOthers(t *testing.T) {
	onEach(t, func(f *fixture) {
		f.add(slices.Concat(series("blocked", "a", 450), independent("free", "free ", 10))...)
		f.exec("UPDATE kvonce_outbox_events SET failures = 1, retry_at = 1")
		f.postpone("event_key = 'a/0'")
		f.start(byTopic)
		f.awaitSettled("free", 10)
		require.Empty(f.t, f.attemptsOf("blocked"))
	})
}

// postpone makes events look as if they had failed, with a retry after the end of the test.
func (f *fixture) postpone(condition string) {
	f.exec(fmt.Sprintf("UPDATE kvonce_outbox_events SET failures = 1, retry_at = %d WHERE %s",
		time.Now().Add(time.Hour).UnixMilli(), condition))
}

// A batch has at most 21 of these events.
func TestDeletedEventsAreNotPublishedForLong(t *testing.T) {
	onEach(t, func(f *fixture) {
		f.add(series("unwanted", "a", 1000)...)
		f.start(func(context.Context, attempt) error {
			time.Sleep(250 * time.Millisecond)
			return nil
		})
		f.awaitSettled("unwanted", 12)
		f.exec("DELETE FROM kvonce_outbox_events")
		before := len(f.attemptsOf("unwanted"))
		f.awaitRenewals(8)
		require.LessOrEqual(f.t, len(f.attemptsOf("unwanted"))-before, 21)
	}, waits)
}
