//go:build linux

package cluster_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/cluster"
)

// leftovers returns the namespaces, interfaces and state files of a run that still exist.
func leftovers(t *testing.T, runID string) (found []string) {
	t.Helper()
	for _, pattern := range []string{"/run/netns/kvj%s*", "/sys/class/net/kvj%s*", os.TempDir() + "/kvonce-jepsen-*/%s*"} {
		names, err := filepath.Glob(fmt.Sprintf(pattern, runID))
		require.NoError(t, err)
		found = append(found, names...)
	}
	return found
}

func running(pid int) bool { return syscall.Kill(pid, 0) == nil }

func mounted(t *testing.T, dir string) bool {
	t.Helper()
	b, err := os.ReadFile("/proc/self/mountinfo")
	require.NoError(t, err)
	return bytes.Contains(b, []byte(" "+dir+" "))
}

// Close leaves no namespace, interface, process, mount or state file behind, even if a node is
// paused.
func TestCloseReleasesAllResources(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		c, err := cluster.New(config)
		require.NoError(t, err)
		require.NoError(t, c.Prepare(within(t, waitTimeout)))
		data := c.Node("n1").DataDir()
		require.NoError(t, os.MkdirAll(data, 0o700))
		root := os.Geteuid() == 0
		if root {
			require.NoError(t, unix.Mount("tmpfs", data, "tmpfs", 0, "size=64m"))
		}
		var pids []int
		for _, n := range c.Nodes() {
			require.NoError(t, n.Start())
			pids = append(pids, n.State().PID)
		}
		_, err = c.WaitReady(within(t, waitTimeout))
		require.NoError(t, err)
		require.NoError(t, c.Node("n2").Pause(t.Context()))
		require.NotEmpty(t, leftovers(t, c.RunID()))
		require.Equal(t, root, mounted(t, data))

		require.NoError(t, c.Close())
		require.Empty(t, leftovers(t, c.RunID()))
		for _, pid := range pids {
			require.False(t, running(pid))
		}
		require.False(t, mounted(t, data))
		require.FileExists(t, c.Node("n1").LogPath(), "the log is kept")
		require.ErrorIs(t, c.Node("n1").Pause(t.Context()), localcluster.ErrNotRunning)
		require.Error(t, c.Node("n1").Start())
		require.NoError(t, c.Close(), "Close is idempotent")
	})
}

// If Start fails, it leaves no namespace, interface, state file or process behind.
func TestFailedStartReleasesAllResources(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		c, err := cluster.New(config)
		require.NoError(t, err)
		c.Node("n3").SetBinary("/nonexistent/kvnode")
		require.ErrorIs(t, c.Start(within(t, waitTimeout)), os.ErrNotExist)
		require.Empty(t, leftovers(t, c.RunID()))
		require.Zero(t, c.Node("n1").State().PID)
	})
}

// startChild starts a child process that runs the given number of clusters.
func startChild(t *testing.T, config cluster.Config, clusters int) (*exec.Cmd, childReport) {
	t.Helper()
	text, err := json.Marshal(childConfig{Backend: config.Backend, Dir: config.Dir, Binary: config.Binary, Clusters: clusters})
	require.NoError(t, err)
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), childEnv+"="+string(text))
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill() }) // The child has already exited, unless the test failed.
	var report childReport
	require.NoError(t, json.NewDecoder(out).Decode(&report))
	require.Len(t, report.PIDs, 3*clusters)
	for _, pid := range report.PIDs {
		require.True(t, running(pid))
	}
	return cmd, report
}

func waitForExit(t *testing.T, pids []int) {
	t.Helper()
	for _, pid := range pids {
		require.Eventually(t, func() bool { return !running(pid) }, waitTimeout, 5*time.Millisecond)
	}
}

// Nodes exit with their parent process, even if the parent is killed. The next cluster to start
// cleans up after the dead run, but does not touch active runs.
func TestStartCleansUpAfterKilledRun(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		cmd, report := startChild(t, config, 1)
		dead := report.RunIDs[0]
		config.Dir = t.TempDir()
		other := prepare(t, config)
		require.NotEmpty(t, leftovers(t, dead), "the child's run is still active")
		require.NoError(t, cmd.Process.Kill())
		require.Error(t, cmd.Wait())
		waitForExit(t, report.PIDs)

		prepare(t, config) // A run in another process may have cleaned up already.
		require.Empty(t, leftovers(t, dead))
		require.NotEmpty(t, leftovers(t, other.RunID()))
	})
}

// On SIGTERM, the process releases the resources of all its clusters before it exits.
func TestSIGTERMReleasesAllClusters(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		cmd, report := startChild(t, config, 2)
		require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
		var exit *exec.ExitError
		require.ErrorAs(t, cmd.Wait(), &exit)
		require.Equal(t, syscall.SIGTERM, exit.Sys().(syscall.WaitStatus).Signal())
		for _, id := range report.RunIDs {
			require.Empty(t, leftovers(t, id))
		}
		waitForExit(t, report.PIDs)
	})
}

// Two runs get different IDs and addresses, and closing one does not affect the other.
func TestConcurrentRunsAreIsolated(t *testing.T) {
	eachBackend(t, func(t *testing.T, config cluster.Config) {
		a := prepare(t, config)
		b := prepare(t, config)
		require.NotEqual(t, a.RunID(), b.RunID())
		require.NotEqual(t, a.Endpoints(), b.Endpoints())
		require.NoError(t, b.Close())
		require.NoError(t, a.Confirm(within(t, waitTimeout)))
	})
}

func TestCreatingClusterRejectsInvalidConfig(t *testing.T) {
	for text, c := range map[string]cluster.Config{
		"nodes":     {Nodes: 10, Dir: t.TempDir(), Binary: "b"},
		"directory": {Binary: "b"},
		"path":      {Dir: t.TempDir()},
		"backend":   {Dir: "d", Binary: "b", Backend: "x"},
	} {
		_, err := cluster.New(c)
		require.ErrorContains(t, err, text)
	}
}

// The Loopback backend rejects a kvnode that was built without the "faults" tag, because that
// binary would bypass the proxies.
func TestLoopbackRequiresFaultsBuildTag(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	c, err := cluster.New(cluster.Config{Dir: t.TempDir(), Binary: clustertest.Build(t), Backend: cluster.Loopback})
	require.NoError(t, err)
	err = c.Start(within(t, waitTimeout))
	require.Error(t, err)
	require.True(t, strings.HasSuffix(err.Error(), "must be built with -tags faults"), err)
}
