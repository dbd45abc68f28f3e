//go:build unix

package manual

import (
	"database/sql"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const (
	migrationGuide  = "docs/operations/migration.md"
	pythonGuide     = "docs/sql/python.md"
	typescriptGuide = "docs/sql/typescript.md"
)

// A bank has the manual's samples in both languages, with their printed names and settings.
type bank struct {
	*application
	db   *sql.DB
	want []payment
}

// A route takes events from the outbox to the ledger.
type route struct {
	broker                      string
	publisher, worker, replayer language
	deadLetters                 func() int
}

// testSamplesTogether imports an old consumer's history, and then delivers all payments through
// Kafka and again through RabbitMQ. Samples that disagree on a name or a column cannot balance.
func testSamplesTogether(t *testing.T, s *servers) {
	b := newBank(t, s)
	old := b.importHistory()
	fromNode, fromPython := b.payments("node", 5), b.payments("python", 5)
	b.want = slices.Concat(old, fromNode, fromPython)

	channel := rabbitChannel(b.application, s)
	rabbitQueue(b.application, channel, "payments")
	for _, r := range []route{
		{"kafka", python, node, python, kafkaTopic(b.application, s).deadLetters},
		{"rabbitmq", node, python, node, rabbitQueue(b.application, channel, "payments-dead")},
	} {
		b.pay(node, slices.Concat(old, fromNode))
		rejected := b.payment("rejected-"+r.broker, 700)
		b.pay(python, append(fromPython, rejected))
		b.deliver(r, rejected)
	}
}

func newBank(t *testing.T, s *servers) *bank {
	b := &bank{application: newApplication(t, "payments", node, "sql", s)}
	b.link(os.Getenv("KVONCE_TEST_NODE_DIR"), "knex")
	b.env = append(b.env, "PGHOST="+s.postgres.Dir, "PGUSER=postgres", "PGOPTIONS=-csearch_path=payments",
		"KAFKA_BROKERS="+strings.Join(s.kafka.Seeds(), ","), "AMQP_URL="+s.rabbit, "REDIS_URL=redis://"+s.valkey,
		"PATH="+os.Getenv("PATH")+":"+filepath.Join(os.Getenv(brokerserver.Variable), "valkey/bin"))
	var err error
	b.db, err = sql.Open("pgx", s.postgres.PostgresDSN()+" options=-csearch_path=payments")
	require.NoError(t, err)
	t.Cleanup(func() { b.db.Close() })
	b.exec("CREATE TABLE accounts (name text PRIMARY KEY, cents bigint NOT NULL)")
	b.copyUnedited(consumersGuide, "sql-consumer")
	b.copyUnedited(pythonGuide, "outbox-python", "publisher")
	b.copyUnedited(typescriptGuide, "outbox-typescript", "publisher")
	b.write("import_keys.py", doctest.Read(t, "examples/python/sql/import_keys.py"))
	b.write("import-keys.mjs", doctest.Read(t, "examples/typescript/import-keys.mjs"))
	return b
}

func (b *bank) copyUnedited(page string, markers ...string) {
	for _, marker := range markers {
		for _, block := range sampleBlocks(b.t, page, marker) {
			comment, _, _ := strings.Cut(block.Text, "\n")
			b.write(strings.TrimLeft(comment, "#/ "), block.Text)
		}
	}
}

// in selects the language of the application's next commands.
func (b *bank) in(l language) *application {
	b.language = l
	return b.application
}

func (b *bank) exec(statement string, arguments ...any) (rows int64) {
	result, err := b.db.Exec(statement, arguments...)
	require.NoError(b.t, err)
	rows, err = result.RowsAffected()
	require.NoError(b.t, err)
	return rows
}

// importHistory gives each import sample two of the payments that an old consumer has applied.
func (b *bank) importHistory() []payment {
	old := b.payments("old", 6)
	for _, p := range old {
		b.exec("INSERT INTO debits (payment, cents) VALUES ($1, $2)", p.id, p.cents)
	}
	b.exec("CREATE TABLE processed_messages (message_id) AS VALUES ('old0'), ('old1')")
	b.exec(doctest.Blocks(b.t, migrationGuide, "migrate-postgres")[0].Text)

	b.exec("TRUNCATE processed_messages; INSERT INTO processed_messages VALUES ('old2'), ('old3')")
	b.run(b.in(python).script("import_keys")...)

	b.run("sh", "-ec", `redis-cli -u "$REDIS_URL" SADD processed old4 old5`)
	b.run("sh", "-ec", doctest.Blocks(b.t, migrationGuide, "migrate-redis-set")[0].Text)
	b.run(b.in(node).script("import-keys")...)
	return old
}

// pay adds events for one account, so that they stay in order.
func (b *bank) pay(l language, payments []payment) {
	var arguments []string
	for _, p := range payments {
		arguments = append(arguments, p.id+"="+strconv.Itoa(p.cents))
	}
	b.run(b.in(l).script("pay", arguments...)...)
}

// deliver runs a route until the outbox's last payment has been dead-lettered, and replays that.
func (b *bank) deliver(r route, last payment) {
	b.exec("ALTER TABLE debits ADD CONSTRAINT closed CHECK (payment <> '" + last.id + "')")
	b.copyUnedited(consumersGuide, r.broker+"-worker")
	b.keepRunning(b.in(r.worker).script("worker")...)
	b.publish(r.publisher)
	b.await("the last payment is a dead letter", func() bool {
		b.exec("UPDATE kvonce_inbox_failures SET failures = 1000") // The printed limit takes up to 31 s.
		return r.deadLetters() > 0
	})
	b.awaitLedger(b.want)

	b.exec("ALTER TABLE debits DROP CONSTRAINT closed")
	worker, err := os.ReadFile(b.path("worker" + r.replayer.extension))
	require.NoError(b.t, err)
	b.in(r.replayer).replayer(string(worker))()
	b.want = append(b.want, last)
	b.awaitLedger(b.want)
}

// publish runs a relay until the outbox is empty. The end of its input stops it, also if the test
// binary dies.
func (b *bank) publish(l language) {
	shell := []string{"-c", `"$@" & read -r _; kill $!; wait $!`, "sh"}
	cmd := exec.CommandContext(b.t.Context(), "sh", append(shell, b.in(l).script("publisher")...)...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = b.dir, b.env, &b.output, &b.output
	input, err := cmd.StdinPipe()
	require.NoError(b.t, err)
	cmd.Cancel = input.Close
	require.NoError(b.t, cmd.Start())
	b.await("the outbox is empty", func() bool { return b.exec("SELECT FROM kvonce_outbox_events") == 0 })
	require.NoError(b.t, input.Close())
	require.NoError(b.t, cmd.Wait())
}
