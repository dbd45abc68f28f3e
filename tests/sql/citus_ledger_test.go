package integration

import (
	"context"
	"database/sql"
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var ledgerSize = flag.Int("ledger", 100_000, "messages of TestCitusLedger")

const ledgerRounds = 20

// enterInLedger gives each message a row, in a table on the coordinator or in a distributed one. Neither
// has a unique index, which would hide a repeat.
var enterInLedger sqlinbox.BatchHandler = func(ctx context.Context, tx *sql.Tx, messages []client.Message,
) (map[string][]byte, error) {
	byTable := map[string][]int64{}
	for _, m := range messages {
		_, amount := parse(m)
		table := choose(amount%3 == 0, "sharded_ledger", "local_ledger")
		byTable[table] = append(byTable[table], amount)
	}
	for table, amounts := range byTable {
		if _, err := tx.ExecContext(ctx, "INSERT INTO "+table+" SELECT unnest(CAST($1 AS bigint[]))", amounts); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// Two consumers of each kind compete for the messages. Each round kills a node or rebalances the shards.
func TestCitusLedger(t *testing.T) {
	b := newCitusBank(t, "citus.shard_count=8", "citus.recover_2pc_interval=1s")
	b.distribute()
	b.exec("CREATE TABLE local_ledger (amount bigint)", "CREATE TABLE sharded_ledger (amount bigint)",
		"ALTER TABLE sharded_ledger REPLICA IDENTITY FULL", "SELECT create_distributed_table('sharded_ledger', 'amount')")
	singles, batches := newQueue(), newQueue()
	for _, q := range []*queue{singles, batches} {
		q.waiting = make(chan client.Envelope, *ledgerSize)
	}
	for range 2 {
		b.start(b.openOn(b.connect(b.address)), singles, enterInLedger.Single(), client.WithConcurrency(4))
		b.startBatches(b.openOn(b.connect(b.address)), batches, enterInLedger)
	}
	size := *ledgerSize / ledgerRounds
	for round := range ledgerRounds {
		publishRound(singles, batches, round*size, size)
		if round == ledgerRounds/2 {
			b.rebalance()
		} else {
			b.killDuringCommit(append(b.Workers[:], b.Coordinator)[round%3])
		}
		b.await("the acknowledgements", func() bool { return singles.drained() && batches.drained() })
		requireDeadLetters(t, singles)
		requireDeadLetters(t, batches)
		b.requireLedger((round + 1) * size)
	}
}

// publishRound sends a tenth of the messages to Run alone, and another tenth to it and twice to RunBatch.
func publishRound(singles, batches *queue, first, n int) {
	for i := first; i < first+n; i++ {
		m := payment(i)
		if i%7 == 0 {
			m.Entity, m.Sequence = fmt.Sprint("entity-", i-first), uint64(i+1)
		}
		switch i % 10 {
		case 0:
			singles.publish(m)
		case 1:
			singles.publish(m)
			batches.publish(m, m)
		default:
			batches.publish(m)
		}
	}
}

// killDuringCommit waits until a transaction is between the two phases of its commit.
func (b citusBank) killDuringCommit(node *sqlserver.Server) {
	watched := node
	if node == b.Coordinator {
		watched = b.Workers[0]
	}
	d, before := b.on(watched), b.observed("processed")
	defer d.db.Close()
	b.await("a prepared transaction", func() bool {
		return d.number("SELECT COUNT(*) FROM pg_prepared_xacts") > 0 && b.observed("processed") > before+10
	})
	node.Kill()
	require.NoError(b.t, node.Start())
}

// rebalance moves a third of the shards to the coordinator.
func (b citusBank) rebalance() {
	before, start := b.observed("processed"), time.Now()
	b.exec("SELECT citus_set_node_property('"+b.Coordinator.Dir+"', 5432, 'shouldhaveshards', true)",
		"SELECT rebalance_table_shards('kvonce_inbox_messages', shard_transfer_mode => 'force_logical', "+
			"rebalance_strategy => 'by_shard_count')")
	require.EqualValues(b.t, 3, b.number(`SELECT COUNT(DISTINCT nodename) FROM citus_shards
		WHERE table_name = CAST('kvonce_inbox_messages' AS regclass)`))
	b.t.Logf("applied %d messages during a rebalance of %v", b.observed("processed")-before, time.Since(start))
}

// requireLedger first completes the commits that a kill has interrupted, whose rows are not visible yet.
func (b citusBank) requireLedger(messages int) {
	d := b.on(b.Coordinator)
	defer d.db.Close()
	d.exec("SELECT recover_prepared_transactions()")
	want := fmt.Sprint(messages)
	require.Equal(b.t, [][]string{{want, want}}, d.table(`SELECT COUNT(*), COUNT(DISTINCT amount)
		FROM (SELECT amount FROM local_ledger UNION ALL SELECT amount FROM sharded_ledger) AS effects`))
	b.t.Logf("%d messages have one effect each, after %d duplicates", messages, b.observed("duplicate"))
}
