package lint

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// samplePlan has steps that fail, although not in their last command, if $BROKEN names them.
const samplePlan = `
work() { echo "panic: in $1"; seq 40; [[ $BROKEN != *$1* ]]; echo "finished $1"; }
tools() { work tools; }
lane() { step b work b; step c work c; }
unavailable() { skip "it is missing"; work u; }
plan() {
	step a work a; in_background lane; wait_for_background; step d work d
	sample_step p work p; extended_step e work e; extended_step u unavailable; full_step f work f
}
run_plan "$@"
`

func TestCIRunsSelectedStepsAndReportsEveryFailure(t *testing.T) {
	for _, tool := range []string{"bash", "flock"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(err)
		}
	}
	script := "set -euo pipefail\n" + doctest.Read(t, ".ci/steps.sh") + samplePlan
	for _, c := range []struct {
		arguments        []string
		broken, finished string
		code             int
		lastLine         string
	}{
		{nil, "", "abcdp", 0, "passed: tools a b c d p\nNOT RUN: e u f"},
		{nil, "a b", "cdp", 1,
			`passed: tools c d p\nNOT RUN: e u f\n\na: panic: in a\nb: panic: in b\n\n.*\nKVONCE_CI_DIR=\S+ run a b`},
		{nil, "c", "abdp", 1, `KVONCE_CI_DIR=\S+ run c`},
		{nil, "tools", "", 1, `KVONCE_CI_DIR=\S+ run a b c d p`},
		{[]string{"--all"}, "", "abcde", 0, "passed: tools a b c d e\nNOT RUN: f\nNOT RUN: u, because it is missing"},
		{[]string{"--all"}, "e", "abcd", 1, `KVONCE_CI_DIR=\S+ run e`},
		{[]string{"--all", "a"}, "", "", 2, "usage: .*"},
		{[]string{"f", "e", "b"}, "a", "bef", 0, "passed: tools b e f\nNOT RUN: the steps that were not named"},
		{[]string{"u"}, "", "", 1, "passed: tools\n.*\nNOT RUN: u, because it is missing"},
		{[]string{"a", "x"}, "", "", 2, "unknown step 'x'.*"},
		{[]string{"--list"}, "", "", 0, "d\np\ne\nu\nf"},
	} {
		run := exec.Command("bash", append([]string{"-c", script, "run"}, c.arguments...)...)
		run.Env = []string{"PATH=" + os.Getenv("PATH"), "BROKEN=" + c.broken, "KVONCE_CI_DIR=" + filepath.Join(t.TempDir(), "ci")}
		out, _ := run.CombinedOutput()
		require.Equal(t, c.code, run.ProcessState.ExitCode(), "%s", out)
		require.Regexp(t, `(^|\n)`+c.lastLine+`\n$`, string(out))
		finished := ""
		for _, m := range regexp.MustCompile(`finished (\w)\n`).FindAllSubmatch(out, -1) {
			finished += string(m[1])
		}
		require.Equal(t, c.finished, finished, "%s", out)
	}
}
