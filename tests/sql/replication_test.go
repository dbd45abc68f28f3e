package integration

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// synchronous describes a server whose commits can be made to wait for a standby that is absent.
var synchronous = map[sqlinbox.Dialect]struct {
	start           func() (*sqlserver.Server, error)
	require, ignore []string
	waitingCommits  string
}{
	sqlinbox.Postgres: {
		start:          func() (*sqlserver.Server, error) { return sqlserver.StartPostgres() },
		require:        []string{"ALTER SYSTEM SET synchronous_standby_names = 'absent'", "SELECT pg_reload_conf()"},
		ignore:         []string{"ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()"},
		waitingCommits: "SELECT COUNT(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
	},
	sqlinbox.MySQL: {
		start: func() (*sqlserver.Server, error) {
			if sqlserver.MySQLSelected() { // The server does not load the plugin while it creates its files.
				return sqlserver.StartSelected("plugin-load-add=semisync_source.so", "loose-"+semiSync+"_timeout=3600000")
			}
			return sqlserver.StartMariaDB("log-bin=binlog", "binlog-format=ROW", "server-id=1", "debug-no-sync",
				"innodb-log-file-size=8M", semiSync+"_timeout=3600000")
		},
		require: []string{"SET GLOBAL " + semiSync + "_enabled = ON"},
		ignore:  []string{"SET GLOBAL " + semiSync + "_enabled = OFF"},
		waitingCommits: "SELECT variable_value FROM " + choose(sqlserver.MySQLSelected(), "performance", "information") +
			"_schema.global_status WHERE variable_name = '" + semiSync + "_wait_sessions'",
	},
}

var semiSync = choose(sqlserver.MySQLSelected(), "rpl_semi_sync_source", "rpl_semi_sync_master")

// ownBank returns a bank on a server that no other test uses.
func ownBank(t *testing.T, dialect sqlinbox.Dialect) *bank {
	b := &bank{database: newDatabase(t, dialect, synchronous[dialect].start), decisions: map[string]int{}}
	t.Cleanup(func() { require.NoError(t, b.server.Close()) })
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, dialect))
	b.createAccounts(accounts)
	return b
}

// requireCommitWaits checks that deliver, which returns when its message may be acknowledged, does
// not return while the standby is absent.
func (b *bank) requireCommitWaits(deliver func() error) {
	b.t.Helper()
	server := synchronous[b.Dialect]
	b.exec(server.require...)
	defer b.exec(server.ignore...) // After a failure, a commit that waits would block the cleanup.
	if b.Dialect == sqlinbox.Postgres {
		b.awaitSynchronousCommits()
	}
	others, done := b.number(server.waitingCommits), make(chan error, 1)
	go func() { done <- deliver() }()
	b.await("the commit", func() bool { return len(done) > 0 || b.number(server.waitingCommits) > others })
	early := len(done) > 0
	b.exec(server.ignore...)
	b.await("the acknowledgement", func() bool { return len(done) > 0 })
	require.NoError(b.t, <-done)
	require.False(b.t, early, "the message was acknowledged before the standby had its key")
	b.await("the other commits", func() bool { return b.number(server.waitingCommits) == 0 })
}

// awaitSynchronousCommits repeats a write until one hangs, because PostgreSQL applies a new setting
// in the background.
func (b *bank) awaitSynchronousCommits() {
	for waiting, deadline := false, time.Now().Add(patience); !waiting; {
		require.True(b.t, time.Now().Before(deadline), "commits do not wait for the standby")
		done := make(chan error, 1)
		go func() {
			_, err := b.db.Exec("UPDATE probe SET n = n + 1")
			done <- err
		}()
		b.await("a write", func() bool {
			waiting = b.number(synchronous[b.Dialect].waitingCommits) > 0
			return waiting || len(done) > 0
		})
	}
}

// The key that a retry finds may come from a commit that no standby has received, because a primary
// that restarts keeps such commits. A failover would then lose the acknowledged message.
func TestRedeliveryWaitsForTheStandbyLikeAFirstDelivery(t *testing.T) {
	skipWithoutDatabase(t, serverDialects)
	t.Parallel()
	for _, dialect := range serverDialects {
		t.Run(string(dialect), func(t *testing.T) {
			t.Parallel()
			b := ownBank(t, dialect)
			b.exec("CREATE TABLE probe (n integer)", "INSERT INTO probe VALUES (0)")
			inbox, applied, stale := b.open(), payment(2), payment(1)
			applied.Entity, applied.Sequence, stale.Entity, stale.Sequence = "e", 2, "e", 1
			b.consume(inbox, newQueue(applied, stale), credit)

			for _, redelivered := range []bool{false, true} {
				for _, m := range payments(3)[1:] {
					q := newQueue()
					q.redelivered = redelivered
					stop := b.start(inbox, q, credit)
					b.requireCommitWaits(func() error {
						q.publish(m)
						return q.wait(t.Context())
					})
					stop()
				}
			}
			b.requireCommitWaits(func() error {
				tx, err := b.db.Begin()
				if err == nil {
					_, err = inbox.Once(t.Context(), tx, applied, credit)
				}
				if err != nil {
					return err
				}
				return tx.Commit()
			})
			b.requireDeadLettersWait(inbox, applied)
			b.requireBalances(applied)
		})
	}
}

// A dead letter whose row a failover has lost can be neither retried nor replayed.
func (b *bank) requireDeadLettersWait(inbox *sqlinbox.Inbox, applied client.Message) {
	rejected, conflicting := payment(3), client.Message{Key: applied.Key}
	b.consume(inbox, newQueue(rejected), giveUp)
	before := b.table("SELECT * FROM kvonce_inbox_messages ORDER BY id")
	q := newQueue()
	defer b.start(inbox, q, credit)()
	for _, m := range []client.Message{rejected, conflicting} {
		b.requireCommitWaits(func() error {
			q.publish(m)
			return q.wait(b.t.Context())
		})
	}
	requireDeadLetters(b.t.(*testing.T), q, client.ErrDead, client.ErrConflict)
	require.Equal(b.t, before, b.table("SELECT * FROM kvonce_inbox_messages ORDER BY id"))
}

// PostgreSQL reports success for a commit that is cancelled while it waits for the standby.
func TestCancelledCommitIsNotAcknowledged(t *testing.T) {
	t.Parallel()
	b, server := ownBank(t, sqlinbox.Postgres), synchronous[sqlinbox.Postgres]
	b.exec("CREATE TABLE probe (n integer)", "INSERT INTO probe VALUES (0)")
	config := b.poolConfig().ConnConfig
	config.BuildContextWatcherHandler = func(conn *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.CancelRequestContextWatcherHandler{Conn: conn, DeadlineDelay: patience}
	}
	inbox, q := b.openOn(b.closing(stdlib.OpenDB(*config))), newQueue()
	b.exec(server.require...)
	defer b.exec(server.ignore...)
	b.awaitSynchronousCommits()

	stop := b.start(inbox, q, credit, client.WithDrainTimeout(0))
	q.publish(payment(0))
	b.await("the commit", func() bool { return b.number(server.waitingCommits+" AND query = 'commit'") > 0 })
	stop()
	b.requireBalances(payment(0)) // Only the primary has the commit.
	require.Equal(t, []int{0, 1, 0}, []int{q.acked, q.released, len(q.dead)})
}

// After a switchover, the database's name can still lead to the old primary for a while.
func TestConnectionToADemotedServerIsDiscarded(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		db := b.connect(b.address)
		db.SetMaxOpenConns(1)
		inbox := b.openOn(db)
		_, err := db.Exec(choose(b.Dialect == sqlinbox.Postgres,
			"SET default_transaction_read_only = on", "SET SESSION TRANSACTION READ ONLY"))
		require.NoError(t, err)
		b.consume(inbox, newQueue(payments(3)...), credit)
		b.requireBalances(payments(3)...)
	})
}
