//go:build unix

package conformance

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// withSDKs lists the releases that have SDKs, and the responses that all cases expect. Both came
// with feature level 3.
var withSDKs = slow.OldestAndNewest(released.Supporting(3))

// crossVersionCases cover every route that the SDKs use, and wait for no lease or timeout.
var crossVersionCases = []string{
	"values", "list", "integers", "compare and swap", "transactions", "authentication", "idempotency key",
	"watch listing then changes", "consistent listing", "once duplicates", "once conflict", "once exception", "once not sent",
}

// installRelease prepares a release's SDKs with the tools of in.
func (in installation) installRelease(t *testing.T, version string) installation {
	source := t.TempDir()
	require.NoError(t, released.Source(t.Context(), version, source))
	dir := filepath.Join(source, "sdk")
	old := installation{python: in.python, env: []string{"PYTHONPATH=" + filepath.Join(dir, "python", "src")}, source: dir}
	if in.nodeDir != "" {
		old.nodeDir = filepath.Join(dir, "typescript") // a package can import itself by name
		require.NoError(t, os.Symlink(filepath.Join(in.nodeDir, "node_modules"), filepath.Join(old.nodeDir, "node_modules")))
		output, err := exec.Command(filepath.Join(old.nodeDir, "node_modules/.bin/tsc"), "--noCheck", "-p", old.nodeDir).CombinedOutput()
		require.NoError(t, err, "%s", output)
	}
	return old
}

// installJavaRelease compiles one of a release's test programs, with the classes that it uses. They
// precede the current ones on the class path.
func (in installation) installJavaRelease(t *testing.T, version, program string) installation {
	source, classes := t.TempDir(), t.TempDir()
	require.NoError(t, released.Source(t.Context(), version, source))
	require.NoError(t, os.CopyFS(classes+"/io/kvonce/sql/inbox", os.DirFS(source+"/client/sqlinbox/sql")))
	project{t: t, dir: source + "/sdk/java/client/src"}.run("javac", "-J-XX:TieredStopAtLevel=1", "-encoding", "UTF-8",
		"-proc:none", "-Xprefer:source", "-sourcepath", "main/java:test/java", "-cp", in.classpath, "-d", classes,
		"test/java/io/kvonce/"+program+".java")
	return installation{classpath: classes + ":" + in.classpath}
}

// Like TestConformance, this test is not parallel.
func TestAcrossVersions(t *testing.T) {
	current := installed(t)
	for _, version := range withSDKs {
		number, old := released.Numbers[version], current.installRelease(t, version)
		t.Run("SDKs "+number+" with current nodes", func(t *testing.T) {
			var more []string
			if released.Levels[version] >= 5 { // The case needs batches.
				more = []string{"imported keys"}
			}
			runCrossVersionCases(t, onePerLanguage(old.sdks(t), "python-async"), currentVersion(t), more...)
		})
		t.Run("current SDKs with nodes "+number, func(t *testing.T) {
			programs, err := released.Build(t.Context(), version, clustertest.TempDir(t))
			require.NoError(t, err)
			c, drivers := runCrossVersionCases(t, onePerLanguage(current.sdks(t), "python-sync"), programs, "batch")
			if released.Levels[version] < 4 {
				testSessionsUnsupported(t, c, drivers)
			}
			if released.Levels[version] < 7 {
				testOlderNodes(t, c, drivers)
			}
		})
	}
}

// runCrossVersionCases also runs the cases in more, which not every release's SDKs support.
func runCrossVersionCases(t *testing.T, sdks []sdk, programs released.Programs, more ...string) (*cluster, []*driver) {
	names := slices.Concat(crossVersionCases, more)
	selected := slices.DeleteFunc(slices.Clone(cases), func(tc testCase) bool { return !slices.Contains(names, tc.name) })
	require.Len(t, selected, len(names))
	c := startCluster(t, programs, clustertest.Steady()...)
	drivers := startDrivers(t, sdks, c)
	runCases(t, c, drivers, selected, false)
	return c, drivers
}
