package brokers

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// TestMigration follows the migration guide with Apache Kafka, Valkey, PostgreSQL and three nodes.
func TestMigration(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	s := startMigrationServers(t)
	s.run(t, "redis-to-cluster", func(t *testing.T, m *migration) {
		applied := m.consumeHalfByHand(func(key string) bool {
			return m.shell(`redis-cli -u "$REDIS_URL" SET processed:`+key+" 1 NX") == "OK\n"
		})
		require.Contains(t, m.shell(m.guide("migrate-redis")), "100 imported, 0 found, 0 rejected")
		m.shell("echo " + applied[0] + " > sample.txt\n" + m.guide("migrate-check"))
		_, err := m.try("echo " + strings.ToLower(applied[0]) + " >> sample.txt\n" + m.guide("migrate-check"))
		require.Error(t, err, "the check must notice a different key function")
		m.consumeFromStart(m.clusterWorker(m.name))
	})
	s.run(t, "table-to-cluster", func(t *testing.T, m *migration) {
		m.consumeHalfWithTable()
		m.shell(m.guide("migrate-table"))
		m.consumeFromStart(m.clusterWorker(m.name))
		m.shell(m.guide("migrate-rename"))
		m.consumeFromStart(m.clusterWorker("billing"))
		m.shell(m.guide("migrate-leave"))
		require.ElementsMatch(t, m.want, strings.Fields(m.shell("cat done.txt")))
		require.Regexp(t, `^("account-\d+","10"\n)+$`, m.shell("cat entities.csv"))
	})
	s.run(t, "dead-letters", testDeadLettersMove)
	s.run(t, "table-to-sql-to-cluster-and-back", testRoundTrip)
}

func (m *migration) consumeHalfWithTable() []string {
	_, err := m.db.Exec("CREATE TABLE processed_messages (message_id text PRIMARY KEY)")
	require.NoError(m.t, err)
	return m.consumeHalfByHand(func(key string) bool {
		_, err := m.db.Exec("INSERT INTO processed_messages VALUES ($1)", key)
		return err == nil
	})
}

func testRoundTrip(t *testing.T, m *migration) {
	ctx, applied := t.Context(), m.consumeHalfWithTable()
	require.Error(t, checkKeys(ctx, m.inbox, applied))
	// Older keys give an import enough batches to be killed midway.
	_, err := m.db.Exec("INSERT INTO processed_messages SELECT generate_series(1, 13000);" + m.guide("migrate-postgres"))
	require.NoError(t, err)
	require.NoError(t, checkKeys(ctx, m.inbox, applied))
	m.want = append(m.want, m.publish(20)...)
	m.consumeFromStart(m.sqlWorker)

	require.NoError(t, exportFile(ctx, m.inbox, m.exportPath()))
	declare, load, _ := strings.Cut(m.guide("migrate-to-cluster"), "\n")
	m.shell(declare)
	m.killImporter(strings.Join(m.nodes.Endpoints(), " "), func() {
		_, err := m.nodes.KillLeader(ctx)
		require.NoError(t, err)
	})
	require.Regexp(t, `^[1-9]\d* imported, [1-9]\d* found, 0 rejected`, m.shell(load))
	m.publish(15) // These keys are new, so only the imported entities make them stale.
	m.want = append(m.want, m.publish(30)...)
	m.consumeFromStart(m.clusterWorker(m.name))

	m.shell(m.guide("migrate-export"))
	_, err = m.db.Exec("DELETE FROM kvonce_inbox_messages WHERE fingerprint = ''") // as if they had expired
	require.NoError(t, err)
	m.killImporter(m.dsn, func() {})
	require.Error(t, checkKeys(ctx, m.inbox, m.want), "the import is incomplete")
	require.NoError(t, importFile(ctx, m.inbox, m.exportPath(), inboxfile.ImportOptions{}))
	m.publish(25) // The entities had sequence 20 in these tables.
	m.want = append(m.want, m.publish(40)...)
	m.consumeFromStart(m.sqlWorker)
}

// createDeadLetters gives the cluster a message in each condition that its key names.
func (m *migration) createDeadLetters() {
	consumer := m.cluster.Consumer(m.name, client.WithLease(3*time.Second)) // A verdict waits for the lease.
	giveUp := func(context.Context, *client.Work) ([]byte, error) {
		return nil, client.GiveUp(errors.New("bad amount"))
	}
	for _, key := range []string{"open", "retried", "redriven", "discarded", "conflict"} {
		require.EventuallyWithT(m.t, func(t *assert.CollectT) {
			_, err := consumer.Handle(m.t.Context(), client.Message{Key: key, Body: []byte("body")}, giveUp)
			require.ErrorIs(t, err, client.ErrDead)
		}, migrationPatience, 100*time.Millisecond)
	}
	m.operate("retry retried", "redrive redriven --as other", "discard discarded", "stop stopped", "stop unseen",
		"resolve unseen --dead --reason fraud", "stop conflict --wait-lease", "resolve conflict --applied")
	_, _, err := consumer.Begin(m.t.Context(), client.Message{Key: "conflict", Body: []byte("other")})
	require.ErrorIs(m.t, err, client.ErrConflict)
}

func (m *migration) operate(commands ...string) {
	for _, command := range commands {
		m.shell("kvclient inbox " + strings.Replace(command, " ", " "+m.name+" ", 1))
	}
}

// Each remedy of the guide lets the import start, and the dead letters can still be retried afterwards.
func testDeadLettersMove(t *testing.T, m *migration) {
	ctx := t.Context()
	m.createDeadLetters()
	options := inboxfile.ImportOptions{ClosedAsStale: true}
	for _, obstacle := range []struct {
		key      string
		remedies []string
	}{
		{"conflict", []string{"discard conflict"}},
		{"stopped", []string{"unstop stopped"}},
	} {
		m.shell(m.guide("migrate-export"))
		require.ErrorContains(t, importFile(ctx, m.inbox, m.exportPath(), options), `"`+obstacle.key+`"`)
		m.operate(obstacle.remedies...)
	}
	m.shell(m.guide("migrate-export"))
	require.ErrorContains(t, importFile(ctx, m.inbox, m.exportPath(), inboxfile.ImportOptions{}), "ClosedAsStale")
	require.NoError(t, importFile(ctx, m.inbox, m.exportPath(), options))
	rows, err := m.list(ctx, `SELECT encode(message_key, 'escape') || ' ' || state || CASE state WHEN 'dead'
		THEN ': ' || encode(result, 'escape') ELSE '' END FROM kvonce_inbox_messages WHERE consumer = $1`, []byte(m.name))
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"open dead: bad amount", "retried released", "redriven stale", "discarded stale",
		"conflict done", "unseen stale"}, rows)

	require.NoError(t, exportFile(ctx, m.inbox, m.exportPath()))
	m.shell(fmt.Sprintf("kvclient inbox import returned %s.jsonl; kvclient inbox retry returned open", m.name))
	for key, want := range map[string]error{"open": nil, "retried": nil, "redriven": client.ErrStale, "unseen": client.ErrStale} {
		receipt, err := m.cluster.Consumer("returned").Handle(ctx, client.Message{Key: key, Body: []byte("body")},
			func(context.Context, *client.Work) ([]byte, error) { return nil, nil })
		require.ErrorIs(t, err, want, key)
		require.False(t, receipt.Duplicate, key)
	}
}
