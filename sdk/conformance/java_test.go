//go:build unix

package conformance

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// mysqlLogin suits both JDBC drivers. From version 4, MariaDB's requires TLS by default, which the
// test server lacks.
const mysqlLogin = "user=root&sslMode=DISABLED"

const javaSQLGuide = "docs/sql/java.md"

// java returns a command with the options that make a short-lived JVM cheap. Its own warnings would
// otherwise go to standard output.
func (in installation) java(args ...string) []string {
	return append([]string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData",
		"-Xlog:disable", "-Xlog:all=warning:stderr", "-cp", in.classpath}, args...)
}

// testJavaSQL runs the inbox's and the outbox's JUnit tests on the servers, and shares keys with Go.
// Maven has run those tests on SQLite. The JDBC drivers need TCP.
func testJavaSQL(t *testing.T, in installation) {
	goDeliver, source := filepath.Join(t.TempDir(), "deliver"), filepath.Join(in.source, "conformance/testdata/deliver")
	project{t, doctest.Path(t, "tests/sql"), []string{"CGO_ENABLED=1"}}.
		run("go", "build", "-tags", "libsqlite3", "-o", goDeliver, source+"/main.go", source+"/dialects.go")
	deliverers := func(dialect, dsn, url string) map[string]deliverer {
		p := project{env: []string{"KVONCE_TEST_DIALECT=" + dialect, "KVONCE_TEST_DSN=" + dsn,
			"KVONCE_TEST_JDBC_URL=" + url, "LC_ALL=C.UTF-8"}} // The JVM decodes its arguments by the locale.
		return map[string]deliverer{"go": {p, []string{goDeliver}}, "java": {p, in.java("io.kvonce.Deliver")}}
	}
	share := func(t *testing.T, dialect, dsn, url string) {
		both := deliverers(dialect, dsn, url)
		testSharedKeys(t, both, both)
		t.Run("raw fingerprints", func(t *testing.T) { testRawFingerprints(t, both) })
		t.Run("follow-up mark", func(t *testing.T) { testFollowUpMark(t, both) })
		t.Run("imported keys", func(t *testing.T) { testImportedSQLKeys(t, both) })
		t.Run("durability warning", func(t *testing.T) { testDurabilityWarning(t, both, 1) })
	}
	junit := func(t *testing.T, url string, more ...string) {
		command := in.java("org.junit.platform.console.ConsoleLauncher", "execute", "--fail-if-no-tests",
			"--disable-ansi-colors", "-c", "io.kvonce.SqlInboxTest", "-c", "io.kvonce.SqlOutboxTest")
		output := project{t: t, env: []string{"KVONCE_TEST_JDBC_URL=" + url}}.run(command[0], append(command[1:], more...)...)
		require.NotRegexp(t, `[1-9]\d* \w+ (skipped|aborted)`, output)
	}
	runConcurrently(t, map[string]func(*testing.T, int){
		"postgres": func(t *testing.T, port int) {
			startDatabase(t, func(...string) (*sqlserver.Server, error) {
				return sqlserver.StartPostgres("listen_addresses=127.0.0.1", fmt.Sprint("port=", port))
			})
			url := "postgresql://" + freeport.Address(port) + "/postgres?user=postgres&sslmode=disable"
			junit(t, "jdbc:"+url, "-c", "io.kvonce.PostgresCases", "-c", "io.kvonce.TenantCases")
			share(t, "postgres", url, "jdbc:"+url)
		},
		"mysql": func(t *testing.T, port int) {
			server := startDatabase(t, func(...string) (*sqlserver.Server, error) {
				return sqlserver.StartSelected("skip-networking=0", "bind-address=127.0.0.1", fmt.Sprint("port=", port),
					"innodb-flush-log-at-trx-commit=2", "innodb-flush-method=nosync", "loose-debug-no-sync",
					"innodb-log-file-size=8M", "innodb-file-per-table=0")
			})
			// Only one connection creates the database, because on MySQL that waits for open transactions.
			address, connect := freeport.Address(port)+"/shared?"+mysqlLogin, in.java("io.kvonce.Deliver", "[]")
			project{t: t, env: []string{"KVONCE_TEST_JDBC_URL=jdbc:mariadb://" + address + "&createDatabaseIfNotExist=true"}}.
				run(connect[0], connect[1:]...)
			drivers := map[string]string{"MariaDB driver": "jdbc:mariadb://", "MySQL driver": "jdbc:mysql://"}
			runConcurrently(t, drivers, func(t *testing.T, scheme string) {
				junit(t, scheme+address, "-c", "io.kvonce.MySqlCases", "-c", "io.kvonce.TenantCases")
			})
			share(t, "mysql", "root@unix("+server.Socket()+")/shared", "jdbc:mariadb://"+address)
		},
		"sqlite": func(t *testing.T, _ int) {
			file := filepath.Join(t.TempDir(), "inbox.db")
			share(t, "sqlite", file, "jdbc:sqlite:"+file)
			settings := regexp.MustCompile(`shop\.db([^"]*)`).FindStringSubmatch(doctest.Read(t, javaSQLGuide))[1]
			testDurabilityWarning(t, deliverers("sqlite", file+"?_sync=EXTRA", "jdbc:sqlite:"+file+settings), 0)
		},
	}, func(t *testing.T, test func(*testing.T, int)) { test(t, freeport.Block(t)+1) })
}

// testJavaGuide runs the page's statements as the body of a main method.
func testJavaGuide(t *testing.T, in installation, page string) {
	runJava(t, in, loadGuide(t, page, "java"))
}

func runJava(t *testing.T, in installation, g guide) {
	imports := regexp.MustCompile(`(?m)^import .*\n`)
	p := project{t: t, dir: t.TempDir()}
	p.write("Guide.java", strings.Join(imports.FindAllString(g.runnable, -1), "")+
		"class Guide { public static void main(String[] args) throws Exception {\n"+
		imports.ReplaceAllString(g.runnable, "")+"}}")
	command := in.java("Guide.java")
	g.checkOutput(t, p.run(command[0], command[1:]...))
}

// testDocumentedHashes checks the reference's examples against a client.
func testDocumentedHashes(t *testing.T, in installation) {
	command := in.java("io.kvonce.Hashes", "billing", "invoice-1", "USD 250")
	want := doctest.Blocks(t, "docs/reference/stored-formats.md", "hashes")[0].Text
	require.Equal(t, strings.Fields(want), strings.Fields(project{t: t}.run(command[0], command[1:]...)))
}

func TestJavaHasTheVersionOfTheOtherSDKs(t *testing.T) {
	version := regexp.MustCompile(`"version": "(.*)"`).FindStringSubmatch(doctest.Read(t, "sdk/typescript/package.json"))
	require.NotNil(t, version)
	for _, file := range []string{"sdk/java/pom.xml", "sdk/java/client/pom.xml", sharedGuide} {
		require.Contains(t, doctest.Read(t, file), "<version>"+version[1]+"</version>", file)
	}
}
