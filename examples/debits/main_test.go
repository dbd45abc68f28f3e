//go:build unix

package main

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const guide = "docs/sql/inbox.md"

// TestGuideShowsTestedCode in examples/ownloop checks the guide's excerpts of this program.
func TestGuideAppliesEachPaymentOnce(t *testing.T) {
	r := newReader(t)
	r.run(strings.ReplaceAll(r.block("debits-build"), "/path/to/kvonce", `"$CLONE"`))
	r.run(r.block("debits-table"))
	r.run(r.block("debits-send"))
	r.redeliver(25) // RabbitMQ's default limit is 20.

	// Kill the first worker between a handler's insert and its commit.
	r.query(`CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); END';
		CREATE TRIGGER hang AFTER INSERT ON debits EXECUTE FUNCTION hang()`)
	r.query("ALTER ROLE postgres SET client_connection_check_interval = 100")
	worker := r.startWorker()
	r.await(func() bool { return r.query("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'") != "" })
	require.NoError(t, worker.Process.Kill())
	require.Error(t, worker.Wait())
	r.query("DROP TRIGGER hang ON debits")
	require.Empty(t, r.run(r.block("debits-show")))

	worker = r.startWorker()
	hasOneDebit := func() bool { return r.run(r.block("debits-show")) == r.block("debits-rows") }
	r.await(hasOneDebit)
	r.run(r.block("debits-send"))
	r.run(r.block("debits-malformed"))
	r.await(func() bool { return r.depth("payments-dead") == 1 })
	require.Contains(t, r.run(r.block("debits-replay")+" 2>&1"), "skipped 1 (failed 1)")
	require.NoError(t, worker.Process.Signal(syscall.SIGTERM))
	require.NoError(t, worker.Wait())
	r.await(func() bool { return r.depth("payments") == 0 && r.depth("payments-dead") == 1 })
	require.True(t, hasOneDebit())
}

// A reader runs the guide's commands in an empty directory.
type reader struct {
	t    *testing.T
	dir  string
	env  []string
	conn *amqp.Connection
}

func newReader(t *testing.T) *reader {
	url := brokerserver.RabbitMQURL(brokerserver.StartRabbitMQ(t).Addr, "admin")
	server, err := sqlserver.StartPostgres("fsync=on")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	r := &reader{t: t, dir: t.TempDir(), conn: conn,
		env: append(os.Environ(), "DATABASE_URL="+server.PostgresDSN(), "AMQP_URL="+url+","+url,
			"CLONE="+doctest.Path(t, "."))}
	return r
}

func (r *reader) block(marker string) string {
	return strings.TrimSpace(doctest.Blocks(r.t, guide, marker)[0].Text)
}

func (r *reader) command(script string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(r.t.Context(), "sh", append([]string{"-ec", script, "sh"}, args...)...)
	cmd.Dir, cmd.Env, cmd.Stderr = r.dir, r.env, logtest.Writer(r.t, logtest.DeadLetters, "running a message alone")
	return cmd
}

func (r *reader) run(script string, args ...string) string {
	output, err := r.command(script, args...).Output()
	require.NoError(r.t, err, "%s\n%s", script, output)
	return strings.TrimSpace(string(output))
}

func (r *reader) query(statement string) string {
	return r.run(`psql "$DATABASE_URL" -Atc "$1"`, statement)
}

func (r *reader) startWorker() *exec.Cmd {
	cmd := r.command("exec " + r.block("debits-run"))
	require.NoError(r.t, cmd.Start())
	r.t.Cleanup(func() { _ = cmd.Wait() }) // The end of the test's context has killed it.
	return cmd
}

func (r *reader) await(condition func() bool) {
	r.t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(50 * time.Millisecond) {
		require.True(r.t, time.Now().Before(deadline), "timed out")
	}
}

func (r *reader) depth(name string) int {
	channel, err := r.conn.Channel()
	require.NoError(r.t, err)
	defer channel.Close()
	queue, err := channel.QueueDeclarePassive(name, true, false, false, false, nil)
	require.NoError(r.t, err)
	return queue.Messages
}

// redeliver takes both copies of the payment and closes the channel, as a worker that restarts would.
func (r *reader) redeliver(times int) {
	for range times {
		channel, err := r.conn.Channel()
		require.NoError(r.t, err)
		for range 2 {
			r.await(func() bool {
				_, found, _ := channel.Get("payments", false)
				return found
			})
		}
		require.NoError(r.t, channel.Close())
	}
}
