//go:build unix

package conformance

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const (
	pythonSQLGuide     = "docs/sql/python.md"
	typescriptSQLGuide = "docs/sql/typescript.md"
)

func TestSQLGuidesShowTestedCode(t *testing.T) {
	doctest.Excerpts(t, pythonSQLGuide, "examples/python/sql/api.py")
	doctest.Excerpts(t, typescriptSQLGuide, "examples/typescript/orders.inbox.ts")
}

// Like TestConformance, this test is not parallel: its servers would starve the other tests' clusters.
func TestSQLInbox(t *testing.T) {
	in := installedWithJava(t)
	t.Run("timeouts", func(t *testing.T) { testSQLTimeouts(t, in) })
	if in.classpath != "" {
		t.Run("java", func(t *testing.T) { testJavaSQL(t, in) })
	}
	if in.python == "" && in.nodeDir == "" {
		return
	}
	env := postgresEnv(startDatabase(t, sqlserver.StartPostgres))
	if in.python != "" {
		t.Run("python", func(t *testing.T) { testPythonSQL(t, in.python, env) })
	}
	if in.nodeDir != "" {
		t.Run("typescript", func(t *testing.T) { testTypeScriptSQL(t, in.nodeDir, env) })
	}
	t.Run("shared keys", func(t *testing.T) { testSharedKeys(t, in.deliverers(t, env), in.deliverers(t, env)) })
	t.Run("raw fingerprints", func(t *testing.T) { testRawFingerprints(t, in.deliverers(t, env)) })
	t.Run("follow-up mark", func(t *testing.T) { testFollowUpMark(t, in.deliverers(t, env)) })
	t.Run("imported keys", func(t *testing.T) { testImportedSQLKeys(t, in.deliverers(t, env)) })
	t.Run("durability warning", func(t *testing.T) {
		durable := postgresEnv(startDatabase(t, func(...string) (*sqlserver.Server, error) {
			return sqlserver.StartPostgres("fsync=on")
		}))
		t.Run("safe", func(t *testing.T) { testDurabilityWarning(t, in.deliverers(t, durable), 0) })
		testDurabilityWarning(t, in.deliverers(t, env), 1)
	})
}

func postgresEnv(server *sqlserver.Server) []string {
	return []string{"PGHOST=" + server.Dir, "PGHOSTADDR=", "PGPORT=5432", "PGUSER=postgres", "PGDATABASE=postgres"}
}

func startDatabase(t *testing.T, start func(...string) (*sqlserver.Server, error)) *sqlserver.Server {
	server, err := start()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	return server
}

func testPythonSQL(t *testing.T, python string, env []string) {
	socket := startDatabase(t, func(settings ...string) (*sqlserver.Server, error) {
		if sqlserver.MySQLSelected() { // A case expects the durability warning, which MySQL's defaults avoid.
			settings = []string{"innodb-flush-log-at-trx-commit=2"}
		}
		return sqlserver.StartSelected(settings...)
	}).Socket()
	p := project{t: t, dir: t.TempDir(), env: slices.Concat(env, []string{"KVONCE_TEST_MYSQL=" + socket})}
	p.writeRecipe(pythonSQLGuide, "django")
	p.writeRecipe(pythonSQLGuide, "sqlalchemy")
	p.writeRecipe(pythonSQLGuide, "alembic")
	p.copyExamples("python/sql", "ledger.py", "unit_of_work.py", "joining.py", "import_keys.py",
		"payments/testing.py", "payments/management/commands/clean_inbox.py")
	for name, text := range map[string]string{
		"__init__.py":            "",
		"migrations/__init__.py": "",
		"urls.py":                "from django.urls import path\nfrom .views import receive\nurlpatterns = [path('', receive)]",
		"models.py": `from django.db import models
class Account(models.Model):
    pass
class Payment(models.Model):
    account = models.ForeignKey(Account, models.PROTECT)
    cents = models.IntegerField()`,
	} {
		p.write("payments/"+name, text)
	}
	p.write("payments/services.py", doctest.Read(t, "sdk/conformance/testdata/existing/services.py"))
	p.write("wallets.py", doctest.Read(t, "sdk/conformance/testdata/existing/wallets.py"))
	p.write("test_sql.py", doctest.Read(t, "sdk/python/tests/sql_cases.py"))
	p.write("test_sql_consumer.py", doctest.Read(t, "sdk/python/tests/sql_consumer_cases.py"))
	p.write("test_sql_existing.py", doctest.Read(t, "sdk/python/tests/sql_existing_cases.py"))
	p.write("test_sql_import.py", doctest.Read(t, "sdk/python/tests/sql_import_cases.py"))
	p.write("test_sql_pool.py", doctest.Read(t, "sdk/python/tests/sql_pool_cases.py"))
	p.pytest(python)
	testKilledDjangoWorker(t, p, python) // uses the tables and the account that those tests created
}

// testKilledDjangoWorker kills a gunicorn worker between the recipe's insert and its commit.
func testKilledDjangoWorker(t *testing.T, p project, python string) {
	d := startDownstream(t)
	p.env = append(p.env, "DOWNSTREAM="+d.url)
	p.copyFixtures("shop.py", "django_wsgi.py")
	url := p.serve(slices.Concat([]string{python, "-m", "gunicorn", "--preload", "django_wsgi"}, gunicornFlags)...)
	payment := httpRequest{method: http.MethodPost, uri: url, body: []byte(`{"id": "killed", "account": 1, "cents": 7}`)}
	rows := func() string { return string(sendUntilDone(t, httpRequest{uri: url + "/count/7"}).body) }
	d.hold("insert")
	killed := sendInBackground(t.Context(), payment)
	d.killWorker(t, "insert")
	_, err := killed()
	require.Error(t, err)
	require.Equal(t, "0", rows())

	retried := sendUntilDone(t, payment)
	require.Equal(t, http.StatusOK, retried.status)
	require.Equal(t, retried.body, sendUntilDone(t, payment).body)
	require.Equal(t, "1", rows())
	require.Equal(t, map[string]int{"insert": 2}, d.counts())
}

func testTypeScriptSQL(t *testing.T, nodeDir string, env []string) {
	p := nodeProject(t, nodeDir, env)
	p.writeRecipe(typescriptSQLGuide, "node-postgres")
	p.copyExamples("typescript", "conflicts.mjs", "import-keys.mjs")
	p.write("sql.mjs", doctest.Read(t, "sdk/typescript/test/sql.mjs"))
	p.nodeTest("sql.mjs")
	p.write("sqlconsumer.mjs", doctest.Read(t, "sdk/typescript/test/sqlconsumer.mjs"))
	p.nodeTest("sqlconsumer.mjs")
	p.write("sqlrows.mjs", doctest.Read(t, "sdk/typescript/test/sqlrows.mjs"))
	p.nodeTest("sqlrows.mjs")
}

// deliverer is a program that passes messages to one language's SQL inbox. Its function returns
// the language's name.
type deliverer struct {
	project
	command []string
}

// deliver returns the lines of the program's output.
func (d deliverer) deliver(t *testing.T, messages ...object) []string {
	argument, err := json.Marshal(messages)
	require.NoError(t, err)
	d.t = t
	return strings.Split(strings.TrimSpace(d.run(d.command[0], append(d.command[1:], string(argument))...)), "\n")
}

// deliverers returns the deliverer of Go and of each installed SDK, by language.
func (in installation) deliverers(t *testing.T, env []string) map[string]deliverer {
	languages := map[string]deliverer{"go": {project{dir: filepath.Join(in.source, "../examples"), env: env},
		[]string{"go", "run", filepath.Join(in.source, "conformance/testdata/deliver/main.go")}}}
	if in.python != "" {
		languages["python"] = in.pythonDeliverer(t, env)
	}
	if in.nodeDir != "" {
		languages["typescript"] = deliverer{project{dir: in.nodeDir, env: env},
			[]string{"node", "--input-type=module", "--eval", doctest.Read(t, "sdk/typescript/test/sqldeliver.mjs")}}
	}
	return languages
}

func (in installation) pythonDeliverer(t *testing.T, env []string) deliverer {
	return deliverer{project{env: slices.Concat(env, in.env)},
		[]string{in.python, "-B", doctest.Path(t, "sdk/python/tests/sql_deliver.py")}}
}

// testSharedKeys checks that every reader agrees with every writer on keys, fingerprints, sequences
// and results. Both maps have the same languages.
func testSharedKeys(t *testing.T, writers, readers map[string]deliverer) {
	names := slices.Sorted(maps.Keys(writers)) // Go is first, and creates the tables.
	message := func(writer string) object {
		return object{"key": writer + " \x00é🔑", "body": "é", "entity": writer, "sequence": 10}
	}
	result := func(writer string) string { return fmt.Sprintf(`{"by":"%s é"}`, writer) }
	for _, name := range names {
		require.Equal(t, []string{result(name)}, writers[name].deliver(t, message(name)))
	}
	for _, name := range names {
		var messages []object
		var want []string
		for _, writer := range names {
			m := message(writer)
			// The duplicate comes last, because a reader that missed the rows would create them from it.
			messages = append(messages, m.with(object{"key": name + writer, "sequence": 9}), m.with(object{"body": "e"}), m)
			want = append(want, "STALE", "CONFLICT", result(writer))
		}
		require.Equal(t, want, readers[name].deliver(t, messages...), name)
	}
}

// testRawFingerprints checks that every language recognizes Go's custom fingerprint.
func testRawFingerprints(t *testing.T, languages map[string]deliverer) {
	for _, name := range slices.Sorted(maps.Keys(languages)) { // Go is first.
		t.Run(name, func(t *testing.T) {
			m := object{"key": "raw", "body": name, "entity": "raw", "sequence": 1, "raw": strings.Repeat("é", 32)}
			got := languages[name].deliver(t, m, m.with(object{"raw": "other"}))
			require.Equal(t, []string{`{"by":"go é"}`, "CONFLICT"}, got)
		})
	}
}

// testFollowUpMark checks that every language returns the Spring starter's mark like any result.
func testFollowUpMark(t *testing.T, languages map[string]deliverer) {
	mark := strings.TrimSpace(doctest.Blocks(t, "docs/reference/stored-formats.md", "mark")[0].Text)
	m := redelivery("marked", "body")
	languages["go"].deliver(t, m.with(object{"result": mark}))
	for name, d := range languages {
		require.Equal(t, []string{mark}, d.deliver(t, m), name)
	}
}

// testDurabilityWarning counts the warnings of one inbox that gets two deliveries.
func testDurabilityWarning(t *testing.T, languages map[string]deliverer, want int) {
	for _, name := range slices.Sorted(maps.Keys(languages)) { // Go is first, and creates the tables.
		t.Run(name, func(t *testing.T) {
			d, m := languages[name], object{"key": "durable", "body": "", "entity": "durable", "sequence": 1}
			d.command = append([]string{"sh", "-c", `exec "$@" 2>&1`, "sh"}, d.command...)
			output := strings.Join(d.deliver(t, m, m), "\n")
			require.Equal(t, want, strings.Count(output, "a crash can lose"), output)
			require.Equal(t, 2, strings.Count(output, `{"by":"go é"}`), output)
		})
	}
}
