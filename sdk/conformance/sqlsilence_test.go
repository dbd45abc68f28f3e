//go:build unix

package conformance

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// testSQLTimeouts runs the manual's timeouts, shortened to a second, behind a proxy that falls silent.
func testSQLTimeouts(t *testing.T, in installation) {
	workers := in.startProxiedWorkers(t)
	runConcurrently(t, workers, func(t *testing.T, w *proxiedWorker) {
		w.deliver(t, "create")
		w.deliver(t, "SELECT 'pause'") // Python's handler pauses for longer than the limit.
		w.deliverThroughSilence(t, "SELECT 'start'", "savepoint")
		w.deliverThroughSilence(t, "SELECT 'handler'", "select 'handler'")
		w.deliverThroughSilence(t, "SELECT 'end'", "select 'end'", w.commit)
	})
	t.Run("absent standby", func(t *testing.T) { // This comes last, because it blocks all of MariaDB.
		runConcurrently(t, workers, func(t *testing.T, w *proxiedWorker) {
			require.Equal(t, "waiting", w.attempt(t, w.requireStandby))
		})
	})
}

// proxiedServer has the text of a commit on the wire, and a statement after which that commit hangs.
type proxiedServer struct{ socket, commit, requireStandby string }

func startProxiedPostgres(t *testing.T) proxiedServer {
	server := startDatabase(t, func(...string) (*sqlserver.Server, error) {
		return sqlserver.StartPostgres("synchronous_standby_names=absent", "synchronous_commit=local")
	})
	return proxiedServer{server.Dir + "/.s.PGSQL.5432", "commit\x00", "SET LOCAL synchronous_commit = on"}
}

func startProxiedMariaDB(t *testing.T) proxiedServer {
	server := startDatabase(t, func(...string) (*sqlserver.Server, error) {
		return sqlserver.StartMariaDB("log-bin=binlog", "binlog-format=ROW", "server-id=1",
			"debug-no-sync", "innodb-log-file-size=8M", "rpl_semi_sync_master_timeout=3600000")
	})
	return proxiedServer{server.Socket(), "\x03commit", "SET GLOBAL rpl_semi_sync_master_enabled = ON"}
}

func (in installation) startProxiedWorkers(t *testing.T) map[string]*proxiedWorker {
	workers, postgres := map[string]*proxiedWorker{}, startProxiedPostgres(t)
	var mariaDB proxiedServer
	if in.python != "" || in.classpath != "" {
		mariaDB = startProxiedMariaDB(t)
	}
	if in.python != "" {
		p := project{t: t, dir: t.TempDir(), env: in.env}
		for _, setting := range []string{"kvonce.limit_reads(", "`read_timeout`", "`write_timeout`"} {
			require.Contains(t, doctest.Read(t, pythonSQLGuide), setting) // The worker uses these.
		}
		p.write("worker.py", doctest.Read(t, "sdk/conformance/testdata/silence/worker.py"))
		for name, server := range map[string]proxiedServer{"psycopg": postgres, "pymysql": mariaDB} {
			workers[name] = server.startWorker(p, in.python, "worker.py", name, "PORT")
		}
	}
	if in.nodeDir != "" {
		p := nodeProject(t, in.nodeDir, nil)
		sample, _, _ := strings.Cut(doctest.Blocks(t, "docs/brokers/sdks.md", "sql-consumer")[1].Text, "const pool")
		require.Contains(t, sample, "limitReads(60_000)")
		p.write("timeouts.mjs", strings.ReplaceAll(sample, "60_000", "1000")+"export { timeouts };")
		p.write("worker.mjs", doctest.Read(t, "sdk/conformance/testdata/silence/worker.mjs"))
		for _, name := range []string{"pg", "knex"} {
			workers[name] = postgres.startWorker(p, "node", "worker.mjs", name, "PORT")
		}
		workers["knex"].commit = "commit;"
	}
	if in.classpath != "" {
		jdbc := func(server proxiedServer, name, path, setting string) {
			require.Contains(t, doctest.Read(t, javaSQLGuide), "`"+setting+"`")
			url := "jdbc:" + name + "://127.0.0.1:PORT/" + path + "&" + strings.Replace(setting, "60", "1", 1)
			workers["jdbc "+name] = server.startWorker(project{t: t}, in.java("io.kvonce.SilenceWorker", name, url)...)
		}
		jdbc(postgres, "postgresql", "postgres?user=postgres", "socketTimeout=60")
		jdbc(mariaDB, "mariadb", "mysql?"+mysqlLogin, "socketTimeout=60000")
		jdbc(mariaDB, "mysql", "mysql?"+mysqlLogin, "socketTimeout=60000")
	}
	return workers
}

type proxiedWorker struct {
	proxiedServer
	proxy  *sqlserver.Proxy
	input  io.Writer
	output *bufio.Scanner
}

// startWorker replaces PORT in the command's last argument with the port of a new proxy.
func (s proxiedServer) startWorker(p project, command ...string) *proxiedWorker {
	proxy := sqlserver.StartProxy(p.t, s.socket)
	_, port, _ := strings.Cut(proxy.Addr, ":")
	command[len(command)-1] = strings.Replace(command[len(command)-1], "PORT", port, 1)
	ctx, cancel := context.WithTimeout(p.t.Context(), 3*waitTimeout)
	p.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Dir, cmd.Env, cmd.Stderr = p.dir, append(os.Environ(), p.env...), p.t.Output()
	input, err := cmd.StdinPipe()
	require.NoError(p.t, err)
	output, err := cmd.StdoutPipe()
	require.NoError(p.t, err)
	require.NoError(p.t, cmd.Start())
	p.t.Cleanup(func() { _ = cmd.Wait() }) // It is always killed.
	return &proxiedWorker{s, proxy, input, bufio.NewScanner(output)}
}

func (w *proxiedWorker) attempt(t *testing.T, statement string) (status string) {
	_, err := fmt.Fprintln(w.input, statement)
	require.NoError(t, err)
	require.True(t, w.output.Scan(), "the worker hung or exited at %s", statement)
	w.proxy.CloseSilent() // A short timeout on the server could also end a healthy attempt.
	return w.output.Text()
}

// deliver accepts a duplicate, because a healthy commit can time out on a busy machine. The
// eleventh timeout counts as a failure, but the attempt limit is out of reach in a worker's lifetime.
func (w *proxiedWorker) deliver(t *testing.T, statement string) {
	status := "waiting"
	for status == "waiting" || status == "failed" {
		status = w.attempt(t, statement)
	}
	require.Contains(t, []string{"applied", "duplicate"}, status, statement)
}

func (w *proxiedWorker) deliverThroughSilence(t *testing.T, statement string, triggers ...string) {
	before := w.proxy.Silences()
	w.proxy.SilenceAt(triggers...)
	require.Equal(t, "waiting", w.attempt(t, statement), statement)
	w.deliver(t, statement)
	require.Equal(t, before+1, w.proxy.Silences(), statement)
}
