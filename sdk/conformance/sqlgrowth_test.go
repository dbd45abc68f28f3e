//go:build unix

package conformance

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const addExpiredKeys = `INSERT INTO kvonce_inbox_messages
	SELECT sha256(int8send(i)), '', '', '', 'done', '', NULL, i / 3 FROM generate_series(1, %d) AS i;`

// growthProgram runs commands of testdata/growth on a server, and returns its output with the warnings.
type growthProgram func(t *testing.T, server *sqlserver.Server, commands ...string) string

func (in installation) growthPrograms(t *testing.T) map[string]growthProgram {
	programs := map[string]growthProgram{}
	add := func(language string, p project, command ...string) {
		programs[language] = func(t *testing.T, server *sqlserver.Server, commands ...string) string {
			_, port, _ := strings.Cut(sqlserver.StartProxy(t, server.Dir+"/.s.PGSQL.5432").Addr, ":")
			args := slices.Concat([]string{"-c", `exec "$@" 2>&1`, "sh"}, command, []string{port}, commands)
			return project{t, p.dir, p.env}.run("sh", args...)
		}
	}
	const source = "sdk/conformance/testdata/growth/program"
	if in.python != "" {
		add("python", project{}, in.python, "-B", doctest.Path(t, source+".py"))
	}
	if in.nodeDir != "" {
		p := nodeProject(t, in.nodeDir, nil)
		p.write("program.mjs", doctest.Read(t, source+".mjs"))
		add("typescript", p, "node", "program.mjs")
	}
	if in.classpath != "" {
		add("java", project{}, in.java("io.kvonce.GrowthProgram")...)
	}
	return programs
}

// checkNumber returns an error unless the query's result meets a condition such as "= 1".
func checkNumber(server *sqlserver.Server, query, condition string) error {
	return server.RunScript(fmt.Sprintf("DO $$ BEGIN ASSERT (%s) %s, (%[1]s); END $$", query, condition))
}

// A prepared transaction keeps deleted rows as a dump's snapshot does, and needs no connection.
func TestSQLCleanupReadsEachKeyAFewTimes(t *testing.T) {
	runConcurrently(t, installedWithJava(t).growthPrograms(t), func(t *testing.T, run growthProgram) {
		server := startDatabase(t, func(...string) (*sqlserver.Server, error) {
			return sqlserver.StartPostgres("max_prepared_transactions=1")
		})
		require.NoError(t, server.RunScript(doctest.Read(t, "client/sqlinbox/sql/postgres.sql")+
			fmt.Sprintf(addExpiredKeys, 20_000)+"BEGIN; PREPARE TRANSACTION 'dump'"))
		require.Contains(t, run(t, server, "cleanup"), "20000\n")
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			assert.NoError(t, checkNumber(server, "SELECT SUM(n_tup_del) FROM pg_stat_user_tables", "= 20000"))
		}, waitTimeout, 100*time.Millisecond)
		require.NoError(t, checkNumber(server, "SELECT SUM(idx_tup_read) / 20000 FROM pg_stat_user_indexes", "< 10"))
	})
}

func TestCitus(t *testing.T) {
	programs := installedWithJava(t).growthPrograms(t)
	cluster, err := sqlserver.StartCitus("fsync=on")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	for language, run := range programs {
		t.Run(language+"/worker node", func(t *testing.T) { testWorkerNodeTables(t, run, cluster.Workers[0]) })
	}
	require.NoError(t, cluster.Coordinator.RunScript(doctest.Read(t, "client/sqlinbox/sql/postgres.sql")+
		"CREATE TABLE ledger (id integer); CREATE TABLE orders (id integer); SELECT create_distributed_table('orders', 'id')"))
	for language, run := range programs {
		assert.Contains(t, run(t, cluster.Coordinator, "check"), "distribute them", language)
	}
	require.NoError(t, cluster.Coordinator.RunScript(doctest.Blocks(t, "docs/sql/growth.md", "distribute")[0].Text))
	for language, run := range programs {
		t.Run(language+"/distributed", func(t *testing.T) { testDistributedInbox(t, run, cluster) })
	}
}

func testWorkerNodeTables(t *testing.T, run growthProgram, worker *sqlserver.Server) {
	assert.Contains(t, run(t, worker, "create"), "connect to the coordinator")
	require.NoError(t, worker.RunScript(doctest.Read(t, "client/sqlinbox/sql/postgres.sql")))
	output := run(t, worker, "create", "check")
	assert.Contains(t, output, "local to this Citus worker node")
	assert.Equal(t, 2, strings.Count(output, "ok\n"), output)
	require.NoError(t, worker.RunScript(
		"DROP TABLE kvonce_inbox_messages, kvonce_inbox_entities, kvonce_inbox_failures, kvonce_inbox_schema"))
}

func testDistributedInbox(t *testing.T, run growthProgram, cluster *sqlserver.Citus) {
	coordinator := cluster.Coordinator
	require.NoError(t, coordinator.RunScript("TRUNCATE ledger, kvonce_inbox_messages, kvonce_inbox_entities;"+
		fmt.Sprintf(addExpiredKeys, 1200)))
	runConcurrently(t, map[string]growthProgram{"first": run, "second": run}, func(t *testing.T, run growthProgram) {
		require.Equal(t, "ok\nok\n", run(t, coordinator, "create", "deliver"))
	})
	require.NoError(t, checkNumber(coordinator, "SELECT (COUNT(*), COUNT(DISTINCT id))::text FROM ledger", "= '(200,200)'"))

	// Citus rejects PREPARE TRANSACTION after a distributed statement, so this locks a shard directly.
	require.NoError(t, cluster.Workers[0].RunScript(`SELECT shard_name FROM citus_shards
		WHERE table_name = 'kvonce_inbox_messages'::regclass AND nodename = '`+cluster.Workers[0].Dir+`' LIMIT 1 \gset
		BEGIN; SELECT FROM :shard_name FOR UPDATE; PREPARE TRANSACTION 'handler'`))
	assert.Contains(t, run(t, coordinator, "cleanup"), "lock timeout")
	require.NoError(t, cluster.Workers[0].RunScript("ROLLBACK PREPARED 'handler'"))
	require.Equal(t, "50\n1200\n", run(t, coordinator, "import", "cleanup"))
}
