package integration

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// citusBank is a bank on the coordinator of its own cluster. Its tables are not distributed yet.
type citusBank struct {
	*bank
	*sqlserver.Citus
}

func newCitusBank(t testing.TB, settings ...string) citusBank {
	cluster, err := sqlserver.StartCitus(settings...)
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	coordinator := func() (*sqlserver.Server, error) { return cluster.Coordinator, nil }
	b := &bank{database: newDatabase(t, sqlinbox.Postgres, coordinator), decisions: map[string]int{}}
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect))
	b.createAccounts(accounts)
	return citusBank{b, cluster}
}

func (b citusBank) distribute() {
	b.exec(strings.Split(strings.TrimSpace(b.growthStatements("distribute")), ";\n")...)
}

// on returns the bank's database as a node sees it.
func (b citusBank) on(node *sqlserver.Server) *database {
	d := *b.database
	d.Path, d.server = node.Dir, node
	d.db = d.connect(d.address)
	return &d
}

func TestCitusDistributesExistingTables(t *testing.T) {
	if err := sqlserver.CheckCitus(); err != nil {
		t.Skip(err)
	}
	t.Run("plain", func(t *testing.T) {
		b := newCitusBank(t)
		b.testConversion(b.distribute)
	})
	t.Run("partitioned", func(t *testing.T) {
		b := newCitusBank(t, "citus.shard_count=4")
		b.testConversion(func() {
			b.partition()
			b.distribute()
		})
	})
}

func TestCitusKeepsEveryState(t *testing.T) {
	b := newCitusBank(t)
	b.distribute()
	b.writeRecordedStates()
	b.exec("UPDATE accounts SET balance = 0")
	b.requireRecordedStates()
}

// PostgreSQL detects a serialization failure after Citus has run its part of the commit. That stands
// in for a crash at the same point.
func TestCitusCommitsKeyTogetherWithCoordinatorTable(t *testing.T) {
	b := newCitusBank(t)
	b.distribute()
	inbox, tx, rival := b.open(), b.begin(), b.begin()
	const read = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; SELECT SUM(balance) FROM accounts"
	require.NoError(t, errors.Join(execute(tx, read), execute(rival, read)))
	_, err := inbox.Once(t.Context(), tx, payment(0), credit)
	require.NoError(t, err)
	_, err = credit(t.Context(), rival, payment(1))
	require.NoError(t, errors.Join(err, rival.Commit()))
	require.ErrorContains(t, tx.Commit(), "SQLSTATE 40001")

	b.consume(inbox, newQueue(payment(0)), credit)
	b.requireBalances(payments(2)...)
}

// A batch whose keys are all in one shard would commit in one phase, like a single message.
func TestCitusCommitsBatchInTwoPhases(t *testing.T) {
	b := newCitusBank(t, "citus.shard_count=1", "citus.recover_2pc_interval=-1")
	b.distribute()
	const twoPhaseCommits = "SELECT COUNT(*) FROM pg_dist_transaction"
	inbox, q := b.open(), newQueue(payments(100)...)
	before := b.number(twoPhaseCommits)
	var batches atomic.Int64
	b.startBatches(inbox, q, creditAll(func(context.Context, *sql.Tx, []client.Message) error {
		batches.Add(1)
		return nil
	}))
	b.await("the acknowledgements", q.drained)
	require.Equal(t, batches.Load(), b.number(twoPhaseCommits)-before)
}

// Citus rejects a change to such a table after a statement that has used a connection for each shard.
func TestCitusBatchCanChangeReferenceTable(t *testing.T) {
	b := newCitusBank(t)
	b.distribute()
	b.exec("SELECT create_reference_table('accounts')",
		"CREATE TABLE orders (id integer, account integer REFERENCES accounts)",
		"SELECT create_distributed_table('orders', 'id')")
	b.requireBatchesCommit(b.open(), payments(50), 50)
	b.requireBalances(payments(50)...)
}

// Some keys are on the node that still runs, so their handlers start, and fail on the other node.
func TestCitusNodeOutageIsNoFailureOfMessages(t *testing.T) {
	b := newCitusBank(t, "citus.recover_2pc_interval=1s")
	b.distribute()
	b.exec("CREATE TABLE sharded (id integer)", "SELECT create_distributed_table('sharded', 'id')")
	inbox, q := b.open(sqlinbox.WithMaxAttempts(1)), newQueue(payments(12)...)
	b.Workers[0].Kill()
	var calls atomic.Int64
	b.start(inbox, q, creditThen(func(tx *sql.Tx, _ client.Message) error {
		calls.Add(1)
		return execute(tx, "INSERT INTO sharded SELECT generate_series(1, 20)")
	}))
	b.await("the retries", func() bool { return calls.Load() > 24 || len(q.deadLetters()) > 0 })
	require.NoError(t, b.Workers[0].Start())
	b.await("the acknowledgements", q.drained)
	requireDeadLetters(t, q)
	b.requireBalances(payments(12)...)
}

func TestCitusCleanupSkipsLockedRowsUntilTablesAreDistributed(t *testing.T) {
	b := newCitusBank(t)
	inbox, tx := b.open(), b.begin()
	b.fill(0, 3, 0, 1)
	require.NoError(t, execute(tx, "SELECT FROM kvonce_inbox_messages LIMIT 1 FOR UPDATE"))
	deleted, err := inbox.Cleanup(t.Context())
	require.NoError(t, errors.Join(err, tx.Commit()))
	require.EqualValues(t, 2, deleted)
	b.distribute()
	deleted, err = inbox.Cleanup(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 1, deleted)
}

func TestCitusCleanupDoesNotQueueBehindBatches(t *testing.T) {
	b := newCitusBank(t)
	b.distribute()
	inbox := b.open()
	b.fill(0, 3, 0, 1)
	require.NoError(t, execute(b.begin(), "UPDATE kvonce_inbox_messages SET state = 'done' WHERE state = 'pending'"))
	deleted, err := inbox.Cleanup(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 3, deleted)
}

func TestCitusCleanupRechecksLockedRows(t *testing.T) {
	b := newCitusBank(t)
	b.distribute()
	inbox := b.open()
	b.fill(0, 3, 0, 1)
	tx := b.begin()
	require.NoError(t, execute(tx, "UPDATE kvonce_inbox_messages SET state = 'pending' WHERE id = sha256(int8send(0))"))
	require.NoError(t, execute(tx, "UPDATE kvonce_inbox_messages SET expires_at = 1e15 WHERE id = sha256(int8send(1))"))
	_, err := inbox.Cleanup(t.Context())
	require.ErrorIs(t, err, client.ErrUnavailable)
	require.ErrorContains(t, err, "lock timeout")

	deleted := make(chan int64, 1)
	go func() {
		for t.Context().Err() == nil {
			if n, err := inbox.Cleanup(t.Context()); err == nil {
				deleted <- n
				return
			}
		}
	}()
	b.await("a blocked cleanup", func() bool { return b.number("SELECT COUNT(*) FROM citus_lock_waits") > 0 })
	require.NoError(t, tx.Commit())
	select {
	case n := <-deleted:
		require.EqualValues(t, 1, n)
	case <-time.After(patience):
		t.Fatal("the cleanup did not finish")
	}
}

func TestCitusLocalTablesAreRejectedOrReported(t *testing.T) {
	b := newCitusBank(t)
	ctx, worker := t.Context(), b.on(b.Workers[0])
	for _, err := range []error{
		sqlinbox.CreateSchema(ctx, worker.db, b.Dialect), sqloutbox.CreateSchema(ctx, worker.db, b.Dialect),
	} {
		require.ErrorIs(t, err, client.ErrInvalid)
		require.ErrorContains(t, err, "connect to the coordinator")
	}
	logOfOpen := func(d *database, prefix string) string {
		var log lockedbuffer.Buffer
		require.NoError(t, sqlinbox.CreateSchema(ctx, d.db, b.Dialect, sqlinbox.WithTablePrefix(prefix)))
		b.openOn(d.db, sqlinbox.WithTablePrefix(prefix), sqlinbox.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		return log.String()
	}
	schema, err := sqlinbox.Schema(b.Dialect, sqlinbox.WithTablePrefix("existing"))
	require.NoError(t, err)
	worker.exec(schema)
	require.Contains(t, logOfOpen(worker, "existing"), "local to this Citus worker node")
	require.NotContains(t, logOfOpen(b.database, "kvonce_inbox"), "Citus")
	b.exec("SELECT create_distributed_table('accounts', 'id')")
	require.Contains(t, logOfOpen(b.database, "kvonce_inbox"), "distribute them")
	b.distribute()
	require.NotContains(t, logOfOpen(b.database, "kvonce_inbox"), "Citus")
	require.NotContains(t, logOfOpen(worker, "kvonce_inbox"), "Citus")
}
