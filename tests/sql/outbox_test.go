package integration

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

var onlySQLite = []sqlinbox.Dialect{sqlinbox.SQLite}

func numbered(format string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprintf(format, i))
	}
	return keys
}

func TestOutboxPublishesEventsUnchanged(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		want := sqloutbox.Event{Key: "pedido-ç/😀'; --", Topic: "支払い", OrderKey: `\ ? {ids}`,
			Headers: map[string]string{"Trace-Id": `"é" <b>`}, Body: append(make([]byte, 1<<20-100), 0xff)}
		db := b.connect(b.address)
		db.SetMaxOpenConns(1)
		options := []sqloutbox.Option{sqloutbox.WithMaxEventBytes(1 << 20), sqloutbox.WithTablePrefix(strings.Repeat("p", 40))}
		outbox, other := b.openOutboxOn(db, "events", options...), b.openOutboxOn(db, "Events", options...)
		b.add(other, "other")
		tx := b.begin()
		require.NoError(t, outbox.Add(t.Context(), tx, want))
		require.NoError(t, tx.Commit())
		d := destination{before: func(ctx context.Context, _ sqloutbox.Event) error { return db.PingContext(ctx) }}
		stop := b.relay(outbox, d.publish)
		b.awaitStatus(outbox, 0, 0)
		stop()
		require.Equal(t, []sqloutbox.Event{want}, d.events)
		require.Equal(t, []string{"other"}, b.drain(other))
	})
}

func TestOutboxEventSharesTheFateOfItsMessage(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		var attempts atomic.Int64
		b.consume(b.open(), newQueue(payment(0), payment(0), payment(1)), creditThen(func(tx *sql.Tx, m consume.Message) error {
			err := outbox.Add(t.Context(), tx, event(m.Key))
			if m.Key == payment(1).Key {
				return consume.GiveUp(errors.New("bad amount"))
			} else if attempts.Add(1) == 1 {
				return errors.New("try again")
			}
			return err
		}))
		b.awaitStatus(outbox, 1, 0)
		require.Equal(t, []string{"payment-0"}, b.drain(outbox))
	})
}

func TestOutboxRejectsAnEventBeforeTheCommit(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox(sqloutbox.WithCheck(func(sqloutbox.Event) error { return errors.New("unknown topic") }))
		tx := b.begin()
		for want, e := range map[string]sqloutbox.Event{
			"the key is empty": {}, "unknown topic": event("k"),
			"it has 300002 bytes, but the limit is 256000": {Key: "k", Topic: "t", Body: make([]byte, 300_000)},
		} {
			err := outbox.Add(t.Context(), tx, e)
			require.ErrorIs(t, err, consume.ErrInvalid)
			require.ErrorContains(t, err, want)
			require.Equal(t, consume.NotApplied, consume.OutcomeOf(err))
		}
		require.NoError(t, tx.Commit())
		require.Empty(t, b.drain(outbox))
	})
}

// A cursor would skip the event with the lower ID, and a locking scan would wait for it.
func TestOutboxNeitherSkipsNorWaitsForAnOpenTransaction(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		outbox, delayed := b.openOutbox(), b.begin()
		require.NoError(t, outbox.Add(t.Context(), delayed, event("late")))
		var d destination
		b.relay(outbox, d.publish)
		for _, n := range []int{1, 5, 300} {
			b.add(outbox, numbered(fmt.Sprint(n, "-%d"), n)...)
			b.awaitStatus(outbox, 0, 0)
		}
		require.NoError(t, delayed.Commit())
		b.awaitStatus(outbox, 0, 0)
		require.Equal(t, []string{"late"}, d.keys()[306:])
	})
}

func TestOutboxFailureBlocksOnlyItsOrderKey(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox(sqloutbox.WithPublishTimeout(100 * time.Millisecond))
		var repaired atomic.Bool
		d := destination{before: func(ctx context.Context, e sqloutbox.Event) error {
			switch {
			case repaired.Load():
			case e.Key == "a/2":
				t.Error("a/2 overtook a/1, which has failed")
			case e.Key == "a/1" || strings.HasPrefix(e.Key, "unordered"):
				return errors.New("no\x00 such \xfftopic")
			case e.Key == "panic/0":
				panic("bug")
			case e.Key == "timeout/0":
				<-ctx.Done()
				return ctx.Err()
			}
			return nil
		}}
		b.add(outbox, numbered("a/%d", 250)...) // Both groups exceed a batch.
		b.add(outbox, numbered("unordered-%d", 250)...)
		b.add(outbox, "panic/0", "panic/1", "timeout/0", "timeout/1", "A/0", "last")
		b.relay(outbox, d.publish)
		b.awaitStatus(outbox, 503, 253)
		require.ElementsMatch(t, []string{"a/0", "A/0", "last"}, d.keys())
		require.Equal(t, [][]string{{"no such topic"}},
			b.table("SELECT last_error FROM kvonce_outbox_events WHERE event_key = 'a/1'"))

		repaired.Store(true)
		b.awaitStatus(outbox, 0, 0)
		var ordered []string
		for _, key := range d.keys() {
			if strings.HasPrefix(key, "a/") {
				ordered = append(ordered, key)
			}
		}
		require.Equal(t, numbered("a/%d", 250), ordered)
	})
}

func TestOutboxHungRetriesLeaveRoomForOtherEvents(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox(sqloutbox.WithConcurrency(4), sqloutbox.WithPublishTimeout(time.Hour))
		b.add(outbox, numbered("hung-%d/0", 10)...)
		b.exec("UPDATE kvonce_outbox_events SET failures = 1, retry_at = 1")
		b.add(outbox, "hung/0", "hung/1")
		// A topic that has confirmed nothing cannot have the last slot.
		b.exec("UPDATE kvonce_outbox_events SET topic = 'silent'")
		hang, awaitArrival, open := b.gate("hung")
		d := destination{before: hang}
		b.relay(outbox, d.publish)
		awaitArrival()
		b.add(outbox, "b/0", "b/1")
		b.awaitStatus(outbox, 12, 10)
		require.Equal(t, []string{"b/0", "b/1"}, d.keys())
		open()
		b.awaitStatus(outbox, 0, 0)
	})
}

func TestOutboxDoesNotDeleteAnotherEventWithTheSameIDAfterARestore(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		hang, awaitArrival, open := b.gate("lost")
		d := destination{before: hang}
		b.add(outbox, "lost")
		b.relay(outbox, d.publish)
		awaitArrival()
		b.exec("UPDATE kvonce_outbox_events SET event_key = 'new', created_at = created_at + 1, retry_at = 0")
		open()
		b.awaitStatus(outbox, 0, 0)
		require.Contains(t, d.keys(), "new")
	})
}

func TestOutboxRelayFinishesItsAttemptsAndReleasesItsLease(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		b.add(outbox, "a/0", "a/1")
		ctx, cancel := context.WithCancel(t.Context())
		require.NoError(t, outbox.Relay(ctx, func(ctx context.Context, _ sqloutbox.Event) error {
			cancel()
			time.Sleep(50 * time.Millisecond)
			return ctx.Err()
		}))
		require.Equal(t, [][]string{{"events", ""}}, b.table("SELECT outbox, owner FROM kvonce_outbox_relays"))
		require.Equal(t, []string{"a/1"}, b.drain(outbox))
	})
}

func TestOutboxRelayWaitsForTheLeaseOfADeadRelay(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		b.add(outbox, "a")
		added := b.number("SELECT created_at FROM kvonce_outbox_events")
		b.exec(fmt.Sprintf("INSERT INTO kvonce_outbox_relays VALUES ('events', 'dead', 0, %d)", added-4000))
		require.Equal(t, []string{"a"}, b.drain(outbox))
		require.Greater(t, b.number("SELECT renewed_at FROM kvonce_outbox_relays"), added+1000)
	})
}

func TestOutboxRelayThatOnlyFailsIsReplacedAndSaysWhy(t *testing.T) {
	slow.Test(t)
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		require.NoError(t, err)
		defer log.Close()
		outbox := b.openOutbox(sqloutbox.WithLogger(slog.New(slog.NewTextHandler(log, nil))))
		b.add(outbox, "a")
		b.exec("UPDATE kvonce_outbox_events SET created_at = created_at - 3600000")
		b.relay(outbox, func(context.Context, sqloutbox.Event) error { return errors.New("wrong password") })
		b.awaitStatus(outbox, 1, 1)
		require.Equal(t, []string{"a"}, b.drain(outbox))
		text, err := os.ReadFile(log.Name())
		require.NoError(t, err)
		require.Regexp(t, `(?s)is behind.*oldest_age=1h.*key=a .*wrong password`, string(text))
	})
}

func TestOutboxReportsAWrongSetup(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		_, err := sqloutbox.Open(t.Context(), b.db, b.Dialect, "events")
		require.ErrorIs(t, err, consume.ErrInvalid)
		require.ErrorContains(t, err, "CreateSchema")
		other := sqloutbox.Dialect(choose(b.Dialect == sqlinbox.SQLite, "mysql", "sqlite"))
		_, err = sqloutbox.Open(t.Context(), b.db, other, "events")
		require.ErrorContains(t, err, fmt.Sprintf("driver %T", b.db.Driver()))

		outbox := b.openOutbox()
		b.exec("UPDATE kvonce_outbox_schema SET version = 2", "DROP TABLE kvonce_outbox_events")
		_, err = sqloutbox.Open(t.Context(), b.db, b.Dialect, "events")
		require.ErrorContains(t, err, "schema version 2")
		require.ErrorIs(t, outbox.Relay(t.Context(), new(destination).publish), consume.ErrInvalid)
	})
}

func TestOutboxRelayDiscardsAConnectionToADemotedServer(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		db := b.connect(b.address)
		db.SetMaxOpenConns(1)
		outbox := b.openOutboxOn(db, "events")
		b.add(outbox, "a")
		_, err := db.Exec(choose(b.Dialect == sqlinbox.Postgres,
			"SET default_transaction_read_only = on", "SET SESSION TRANSACTION READ ONLY"))
		require.NoError(t, err)
		require.Equal(t, []string{"a"}, b.drain(outbox))
	})
}

// A trigger lets the event and the lease commit without the standby, so only the commit of the
// relay's read can make it wait.
func TestOutboxPublishesNothingThatTheStandbyLacks(t *testing.T) {
	t.Parallel()
	b, server := ownBank(t, sqlinbox.Postgres), synchronous[sqlinbox.Postgres]
	b.exec("CREATE TABLE probe (n integer)", "INSERT INTO probe VALUES (0)")
	outbox := b.openOutbox()
	b.exec(`CREATE FUNCTION commit_locally() RETURNS trigger LANGUAGE plpgsql AS
		'BEGIN SET LOCAL synchronous_commit = local; RETURN NEW; END'`)
	for _, table := range []string{"events", "relays"} {
		b.exec("CREATE TRIGGER commit_locally BEFORE INSERT OR UPDATE ON kvonce_outbox_" + table +
			" FOR EACH ROW WHEN (NEW.outbox = 'events') EXECUTE FUNCTION commit_locally()")
	}
	b.exec(server.require...)
	defer b.exec(server.ignore...)
	b.awaitSynchronousCommits()
	b.add(outbox, "a")
	var d destination
	b.relay(outbox, d.publish)
	b.await("the relay's commit", func() bool { return b.number(server.waitingCommits) > 1 })
	require.Empty(t, d.keys())
	b.exec(server.ignore...)
	b.await("the event", func() bool { return len(d.keys()) == 1 })
}

func TestOutboxRetriesAnAttemptThatIgnoresItsTimeout(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		outbox := b.openOutbox(sqloutbox.WithPublishTimeout(time.Millisecond))
		b.add(outbox, "a/0", "a/1")
		var attempts atomic.Int64
		b.relay(outbox, func(context.Context, sqloutbox.Event) error {
			if attempts.Add(1) == 1 {
				<-t.Context().Done()
			}
			return nil
		})
		b.awaitStatus(outbox, 0, 0)
		require.Greater(t, attempts.Load(), int64(2), "the event whose attempt hung must be published again")
	})
}

// A deadlock on MySQL also ends the transaction, after which each statement commits on its own.
func TestOutboxRejectsAnEventAfterItsTransactionHasEnded(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.MySQL, sqlinbox.SQLite}, func(t *testing.T, b *bank) {
		outbox, tx := b.openOutbox(), b.begin()
		require.NoError(t, execute(tx, "ROLLBACK"))
		require.ErrorContains(t, outbox.Add(t.Context(), tx, event("a")), "already ended")
		require.Empty(t, b.drain(outbox))
	})
}

// The constraint stands for a database whose encoding is not UTF-8.
func TestOutboxRecordsAnErrorThatTheDatabaseCannotEncode(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		b.exec("ALTER TABLE kvonce_outbox_events ADD CHECK (convert_to(last_error, 'LATIN1') <> '')")
		b.add(outbox, "a")
		b.relay(outbox, func(context.Context, sqloutbox.Event) error { return errors.New("can’t") })
		b.awaitStatus(outbox, 1, 1)
	})
}

// pg_restore adds primary keys last. A relay that registered twice before that would make it fail.
func TestOutboxRelayStopsWithoutItsPrimaryKey(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		b.exec("ALTER TABLE kvonce_outbox_relays DROP CONSTRAINT kvonce_outbox_relays_pkey")
		b.add(outbox, "a")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		require.ErrorIs(t, outbox.Relay(ctx, func(context.Context, sqloutbox.Event) error { cancel(); return nil }),
			consume.ErrInvalid)
	})
}

func TestOutboxRelayWaitsForItsLoginButRejectsRowSecurity(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		b.add(b.openOutbox(), "a")
		b.exec("CREATE USER "+b.Name, "GRANT pg_read_all_data, pg_write_all_data TO "+b.Name)
		restricted := b.address
		restricted.Restricted = true
		db := b.connect(restricted)
		db.SetMaxIdleConns(0)
		outbox := b.openOutboxOn(db, "events")
		relayFor := func(d time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			return outbox.Relay(ctx, new(destination).publish)
		}
		b.exec("ALTER USER " + b.Name + " NOLOGIN")
		require.NoError(t, relayFor(time.Second))
		b.exec("ALTER USER "+b.Name+" LOGIN", "ALTER TABLE kvonce_outbox_events ENABLE ROW LEVEL SECURITY")
		require.ErrorContains(t, relayFor(patience), "row-level security")
	})
}

// The blocked rows span several windows of the statement "skip".
func TestOutboxFindsEveryKeyBetweenBlockedOnes(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutbox()
		b.fillOutbox(events{12_000, "'payments'", "1000 + seq % 600", 1})
		b.exec("UPDATE kvonce_outbox_events SET failures = 1, retry_at = 2 * created_at WHERE id <= 600")
		healthy := []string{"0/first", "1011a/0", "1012a/0", "1290a/0", "1590a/0", "last/0"}
		b.add(outbox, healthy...)
		var d destination
		b.relay(outbox, d.publish)
		b.awaitStatus(outbox, 12_000, 600)
		require.ElementsMatch(t, healthy, d.keys())
	})
}

func TestOutboxRetriesAnEventThatItsNameIsTooLongToPark(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox := b.openOutboxOn(b.db, strings.Repeat("n", 249))
		b.add(outbox, "a")
		b.relay(outbox, func(context.Context, sqloutbox.Event) error { return consume.GiveUp(errors.New("unwanted")) })
		b.awaitStatus(outbox, 1, 1)
		require.Regexp(t, "too long to park.*unwanted", b.table("SELECT last_error FROM kvonce_outbox_events")[0][0])
	})
}

// pgx caches up to 512 statements on each connection, which the application may share with the relay.
func TestOutboxRelayDoesNotFillTheStatementCache(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		db := b.connect(b.address)
		db.SetMaxOpenConns(1)
		outbox := b.openOutboxOn(db, "events")
		var d destination
		b.relay(outbox, d.publish)
		for _, key := range numbered("event-%d", 10) {
			b.add(outbox, key)
			b.awaitStatus(outbox, 0, 0)
		}
		var loads int
		require.NoError(t, db.QueryRow("SELECT COUNT(*) FROM pg_prepared_statements WHERE statement LIKE $1",
			"%age_ms%").Scan(&loads))
		require.Equal(t, 1, loads)
	})
}

func TestOutboxDropsEmptyTraceHeaders(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		outbox, tx, e := b.openOutbox(), b.begin(), event("a")
		e.Headers = map[string]string{"traceparent": "00-1-2-01", "tracestate": "", "baggage": ""}
		require.NoError(t, outbox.Add(t.Context(), tx, e))
		require.NoError(t, tx.Commit())
		require.Equal(t, [][]string{{`{"traceparent":"00-1-2-01"}`}}, b.table("SELECT headers FROM kvonce_outbox_events"))
		require.Len(t, e.Headers, 3, "the caller's map must not change")
	})
}
