// Package tests makes "go test ./..." cover the module in the directory sql, which that pattern
// excludes. Nothing imports this package, so a module that depends on kvonce never resolves it.
package tests

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// afterFailure is how long the run continues after its first failure. A bug often makes other cases
// wait minutes for something that never happens.
const afterFailure = 5 * time.Second

// TestSQLOnSQLite runs the quick tests of the SQL inbox, outbox and middleware that need only Go.
// They are all in the root package of that module.
func TestSQLOnSQLite(t *testing.T) {
	r, err := run(t, compile(t))
	if err != nil {
		t.Fatalf("the SQL tests failed (%v; they are killed %v after a failure)\n"+
			"to repeat one, run CGO_ENABLED=0 go -C tests/sql test -run NAME\n%s", err, afterFailure, r.failures())
	}
	assert.Equal(t, "PASS", r.results["TestConnectionCutAtCommit/sqlite"], "the SQLite cases must run")
	assert.Empty(t, r.passedWithoutACase(), "all cases of these tests were skipped; call skipWithoutDatabase first")
}

// compile builds the tests separately, because killing "go test" would leave their process running.
func compile(t *testing.T) (binary string) {
	testcache.DependsOnBuild(t, "sql", "-test", ".")
	binary = filepath.Join(t.TempDir(), "sql.test.exe") // Windows needs the suffix.
	cmd := exec.Command("go", "-C", "sql", "test", "-c", "-vet=off", "-o", binary)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", output)
	return binary
}

func run(t *testing.T, binary string) (*report, error) {
	ctx, kill := context.WithCancel(t.Context())
	defer kill()
	// The cases mostly wait. The timeout precedes that of this test, and shows where a case hangs.
	cmd := exec.CommandContext(ctx, binary, "-test.v=test2json", "-test.parallel=16", "-test.timeout=5m",
		testcache.DependsOnTestBinary(t, "sql"))
	cmd.Dir, cmd.Env = "sql", environment(t)
	output, err := cmd.StdoutPipe()
	require.NoError(t, err)
	cmd.Stderr = cmd.Stdout
	require.NoError(t, cmd.Start())
	r := newReport()
	for lines := bufio.NewReader(output); err == nil; {
		var line string
		if line, err = lines.ReadString('\n'); r.add(line) == "FAIL" {
			time.AfterFunc(afterFailure, kill)
		}
	}
	return r, cmd.Wait()
}

// environment omits the variables that select slow tests or servers, and the one that lists slow
// tests, which CI would try to run in the main module. TMPDIR collects what a killed run leaves.
func environment(t *testing.T) []string {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "KVONCE_") })
	return append(env, "CGO_ENABLED=0", sqlserver.IgnoreVariable+"=1", "TMPDIR="+t.TempDir())
}
