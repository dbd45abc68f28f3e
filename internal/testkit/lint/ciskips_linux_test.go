package lint

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// checkLog applies one of the checks in skips.sh to a log, and returns its complaint. The machine
// has everything but network namespaces.
func checkLog(t *testing.T, check, step, log string) string {
	const machine = "can_mount_tmpfs() { :; }; can_mount_fuse() { :; }; can_create_networks() { false; }\n"
	run := exec.Command("bash", "-euo", "pipefail", "-c", doctest.Read(t, ".ci/skips.sh")+machine+check+` "$0"`)
	file := t.TempDir() + "/log"
	require.NoError(t, os.WriteFile(file, []byte(log), 0o600))
	run.Args = append(run.Args, file)
	run.Env = []string{"PATH=" + os.Getenv("PATH"), "KVONCE_CI_STEP=" + step}
	out, err := run.CombinedOutput()
	require.Equal(t, err == nil, len(out) == 0, "%v: %s", err, out)
	return string(out)
}

func TestCIRejectsUnlistedSkipsAndRunsWithoutATest(t *testing.T) {
	const (
		passed   = "=== RUN   TestA\n--- PASS: TestA (0.00s)\n"
		end      = "PASS\nok  \texample\t0.1s\n"
		emptyEnd = "PASS\nok  \texample\t0.1s [no tests to run]\n"
		slowTest = "slow: it runs when KVONCE_SLOW_TESTS is set"
		fullOnly = "it runs when KVONCE_FULL_TESTS is set"
	)
	skipped := func(messages ...string) string {
		return "=== RUN   TestB\n=== RUN   TestB/c\n    b_test.go:1: " + strings.Join(messages, "\n    b_test.go:2: ") +
			"\n--- PASS: TestB (0.00s)\n    --- SKIP: TestB/c (0.00s)\n"
	}
	withoutReason := "=== RUN   TestB/c\n    --- SKIP: TestB/c (0.00s)\n"
	for name, c := range map[string]struct{ step, log, want string }{
		"a pass":                        {"sql", passed + end, ""},
		"a listed skip":                 {"sql", passed + skipped(fullOnly) + end, ""},
		"a skip in its step":            {"quick", skipped(slowTest) + passed + end, ""},
		"a skip in another step":        {"slow", passed + skipped(slowTest) + end, "TestB/c"},
		"what the machine lacks":        {"slow", passed + skipped("network namespaces require root") + end, ""},
		"what the machine has":          {"slow", passed + skipped("lossfs: FUSE is not available") + end, "TestB/c"},
		"a missing tool":                {"quick", passed + skipped("nginx is not installed") + end, "nginx"},
		"an earlier message":            {"sql", passed + skipped(fullOnly, "no history") + end, "no history"},
		"the reason of a namesake":      {"sql", passed + skipped(fullOnly) + end + withoutReason + end, "TestB/c"},
		"no output":                     {"sql", "", "no test ran"},
		"only skipped subtests":         {"sql", skipped(fullOnly) + end, "no test ran"},
		"a pattern without its subtest": {"sql", passed + emptyEnd, "no test ran"},
		"one package without tests":     {"sql", emptyEnd + passed + end, ""},
	} {
		complaint := checkLog(t, "check_go_tests", c.step, c.log)
		require.Equal(t, c.want == "", complaint == "", "%s: %s", name, complaint)
		require.Contains(t, complaint, c.want, name)
	}
}

func TestCIRejectsEverySkipInOtherLanguages(t *testing.T) {
	for check, logs := range map[string]struct{ passed, skipped, empty string }{
		"check_python_tests": {"== 2 passed in 1s ==", "== 2 passed, 1 skipped in 1s ==", "== no tests ran in 1s =="},
		"check_node_tests":   {"ℹ pass 2\nℹ skipped 0", "# pass 2\n# skipped 1", "# pass 0\n# skipped 0"},
		"check_maven_tests":  {"Tests run: 2, Skipped: 0", "Tests run: 2, Skipped: 1", "Tests run: 0, Skipped: 0"},
	} {
		require.Empty(t, checkLog(t, check, "sdks", logs.passed), check)
		require.Contains(t, checkLog(t, check, "sdks", logs.skipped), "must not be skipped", check)
		require.Contains(t, checkLog(t, check, "sdks", logs.empty), "no test ran", check)
	}
}
