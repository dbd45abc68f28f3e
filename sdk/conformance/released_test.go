//go:build unix

package conformance

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// crossVersionCases cover every route that the SDKs use, and wait for no lease or timeout.
var crossVersionCases = []string{
	"values", "list", "reverse list", "integers", "compare and swap", "transactions", "refresh", "authentication",
	"idempotency key", "watch listing then changes", "consistent listing", "lock queue", "batch", "imported keys",
	"once duplicates", "once conflict", "once exception", "once not sent", "once maybe sent", "once attempt limit",
	"once transaction", "unknown operation", "unknown operation in a message", "unknown then an older node",
}

// level8Cases need a cluster that is not held at level 7.
var level8Cases = []string{"inclusive comparisons", "put next"}

// currentSDKCases need what the last release's SDKs lack, but must work with its nodes.
var currentSDKCases = []string{
	"default write shared registration", "default write large response", "large reading transaction", "ticket format",
	"ticket in a raw header",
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
	if in.classpath != "" {
		old.classpath = in.compileJavaRelease(t, source)
	}
	return old
}

// compileJavaRelease compiles a release's driver with the classes that it uses, and returns a class
// path on which they precede the current ones.
func (in installation) compileJavaRelease(t *testing.T, source string) string {
	classes := t.TempDir()
	project{t: t, dir: source + "/sdk/java/client/src"}.run("javac", "-J-XX:TieredStopAtLevel=1", "-encoding", "UTF-8",
		"-proc:none", "-Xprefer:source", "-sourcepath", "main/java:test/java", "-cp", in.classpath, "-d", classes,
		"test/java/io/kvonce/Driver.java")
	return classes + ":" + in.classpath
}

// Users can upgrade their clients before or after their nodes. Like TestConformance, this test is not
// parallel.
func TestAcrossVersions(t *testing.T) {
	current := installedWithJava(t)
	currentSDKs := onePerLanguage(current.sdks(t), "python-sync")
	releasedSDKs := current.releasedSDKs(t)
	t.Run("released SDKs with current nodes", func(t *testing.T) {
		runCrossVersionCases(t, releasedSDKs, currentVersion(t))
	})
	t.Run("current SDKs with released nodes", func(t *testing.T) {
		runCrossVersionCases(t, currentSDKs, releasedVersion(t), currentSDKCases...)
	})
	t.Run("both SDKs below level 8", func(t *testing.T) {
		c := startClusterAtLevel7(t, releasedVersion(t))
		currentDrivers, releasedDrivers := startDrivers(t, currentSDKs, c), startDrivers(t, releasedSDKs, c)
		t.Run("ticket in a released SDK", func(t *testing.T) {
			testTicketInReleasedSDKs(t, c, currentDrivers[0], releasedDrivers)
		})
		testBelowLevel8(t, c, slices.Concat(currentDrivers, releasedDrivers))
	})
}

// releasedSDKs returns the last release's SDKs, under names that differ from those of the current ones.
func (in installation) releasedSDKs(t *testing.T) []sdk {
	sdks := onePerLanguage(in.installRelease(t, released.Latest).sdks(t), "python-async")
	for i := range sdks {
		sdks[i].name = "released " + sdks[i].name
	}
	return sdks
}

func runCrossVersionCases(t *testing.T, sdks []sdk, programs released.Programs, more ...string) {
	t.Run("not held", func(t *testing.T) {
		c := startCluster(t, programs, clustertest.Steady()...)
		c.awaitFeatureLevel(t, released.Levels[released.Latest])
		runCases(t, c, startDrivers(t, sdks, c), casesNamed(t, slices.Concat(crossVersionCases, level8Cases, more)))
	})
	t.Run("held at level 7", func(t *testing.T) {
		c := startClusterAtLevel7(t, programs)
		runCases(t, c, startDrivers(t, sdks, c), casesNamed(t, crossVersionCases))
	})
}

func casesNamed(t *testing.T, names []string) []testCase {
	selected := slices.DeleteFunc(allCases(), func(tc testCase) bool {
		return !slices.Contains(names, tc.name)
	})
	require.Len(t, selected, len(names))
	return selected
}

// TestReleasedVersion upgrades the last release's nodes one at a time, under the load of that
// release's SDKs and of the current ones. Like TestConformance, it is not parallel.
func TestReleasedVersion(t *testing.T) {
	current := installedWithJava(t)
	sdks := slices.Concat(onePerLanguage(current.sdks(t), "python-async"), current.releasedSDKs(t))
	c := startCluster(t, releasedVersion(t), clustertest.Steady()...)
	c.awaitFeatureLevel(t, released.Levels[released.Latest])
	drivers := startDrivers(t, sdks, c)
	h := newHistory(t, c, drivers)
	h.extend(t)

	c.programs = currentVersion(t)
	l := startLoad(t, c, drivers)
	for _, n := range c.members {
		l.during(func() { require.NoError(t, n.Restart(t.Context())) })
		clustertest.WaitReady(t, c.Cluster)
		l.awaitProgress()
	}
	c.awaitFeatureLevel(t, fsm.FeatureLevel)
	l.verify()
	h.verify(t)
	for _, d := range drivers {
		t.Run("upgraded/"+d.name, func(t *testing.T) { testException(newEnv(t, c, d)) })
	}
}

func releasedVersion(t *testing.T) released.Programs {
	programs, err := released.Build(t.Context(), released.Latest, clustertest.TempDir(t))
	require.NoError(t, err)
	return programs
}

// awaitFeatureLevel polls, because a released node is ready before its cluster's level has risen.
func (c *cluster) awaitFeatureLevel(t *testing.T, level uint32) {
	eventually(t, "the feature level has risen", func() bool { return c.featureLevel(t) >= level })
}
