// Package clustertest runs clusters of real kvnode processes in tests. It builds the binaries and
// serializes such tests across packages.
package clustertest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

const module = "github.com/kvonce/kvonce"

// These timeouts are generous because test machines are often heavily loaded.
const (
	// ReadyTimeout is how long a cluster may take to become ready.
	ReadyTimeout = time.Minute
	lockTimeout  = 20 * time.Minute
	stopTimeout  = time.Minute
)

// Steady returns node flags with long Raft timeouts, so that the leader survives a brief stall of
// the machine. Use them in tests that assume a stable leader. The first election then takes a few
// seconds.
func Steady() []string {
	return []string{"--heartbeat-timeout=3s", "--election-timeout=3s", "--leader-lease-timeout=3s"}
}

// Exclusive takes a machine-wide lock and holds it until the test ends, so that only one test at a
// time, in any package, runs a cluster. Clusters that share two cores disrupt each other's
// elections. Call Exclusive once per test, and not in subtests.
func Exclusive(t testing.TB) {
	t.Helper()
	lock := flock.New(filepath.Join(os.TempDir(), "kvonce-process-tests.lock"))
	ctx, cancel := context.WithTimeout(t.Context(), lockTimeout)
	defer cancel()
	got, err := lock.TryLockContext(ctx, 50*time.Millisecond)
	require.NoError(t, err, "other process tests didn't end")
	require.True(t, got)
	t.Cleanup(func() { require.NoError(t, lock.Unlock()) })
}

// binaries caches the paths of the binaries that this test process has built.
var binaries struct {
	sync.Mutex
	built map[string]string
}

// Build builds kvnode with the given go build flags, such as -tags, and returns the path of the
// binary. Each test process builds the binary only once for each set of flags.
func Build(t testing.TB, flags ...string) string {
	t.Helper()
	return build(t, "kvnode", flags)
}

// BuildClient is like Build, but builds kvclient.
func BuildClient(t testing.TB, flags ...string) string {
	t.Helper()
	return build(t, "kvclient", flags)
}

func build(t testing.TB, command string, flags []string) string {
	t.Helper()
	binaries.Lock()
	defer binaries.Unlock()
	if binaries.built == nil {
		binaries.built = map[string]string{}
	}
	key := command + " " + strings.Join(flags, " ")
	if path, ok := binaries.built[key]; ok {
		return path
	}
	// Look up the kvonce source directory, because the calling test may be in another module.
	listed, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	require.NoError(t, err)
	source := strings.TrimSpace(string(listed))
	// The flag -race would need cgo here, and changes only the standard library's files.
	listFlags := slices.DeleteFunc(slices.Clone(flags), func(flag string) bool { return flag == "-race" })
	testcache.DependsOnBuild(t, source, append(listFlags, "./cmd/"+command)...)
	dir := filepath.Join(root(t), fmt.Sprint("build", len(binaries.built)))
	require.NoError(t, os.Mkdir(dir, 0o700))
	path := filepath.Join(dir, command)
	// Use "go run -exec" to copy the binary. Unlike go build, go run caches the linked executable,
	// so the tests of other packages can reuse it.
	args := slices.Concat([]string{"run", "-C", source, "-exec", `sh -c 'cp "$1" "$0"' ` + path}, flags, []string{"./cmd/" + command})
	cmd := exec.Command("go", args...)
	if slices.Contains(flags, "-race") {
		cmd.Env = append(os.Environ(), "CGO_ENABLED=1") // the race detector requires cgo
	}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	binaries.built[key] = path
	return path
}

// Start runs a cluster until the test ends, and waits until it is ready. Unset fields of config
// default to a freshly built binary, three nodes, free ports, a temporary data directory and the
// test's log.
func Start(t testing.TB, config localcluster.Config) *localcluster.Cluster {
	t.Helper()
	c, _ := StartUntil(t, config)
	return c
}

// StartUntil is like Start, but also returns a function that stops the cluster before the test
// ends.
func StartUntil(t testing.TB, config localcluster.Config) (c *localcluster.Cluster, stop func()) {
	t.Helper()
	setDefaults(t, &config)
	c, err := localcluster.New(config)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		select {
		case err := <-ended:
			require.NoError(t, err)
		case <-time.After(stopTimeout):
			require.Fail(t, "the cluster doesn't stop")
		}
	})
	t.Cleanup(func() {
		stop()
		logTails(t, c)
	})
	WaitReady(t, c)
	return c, stop
}

// logTails writes the last lines of each node's log to the test output if the test has failed.
func logTails(t testing.TB, c *localcluster.Cluster) {
	if !t.Failed() {
		return
	}
	for _, n := range c.Nodes() {
		t.Logf("end of the log of %s:\n%s", n.ID(), n.LogTail())
	}
}

func setDefaults(t testing.TB, c *localcluster.Config) {
	if c.Binary == "" {
		c.Binary = Build(t)
	}
	if c.Nodes == 0 {
		c.Nodes = 3
	}
	if c.BasePort == 0 {
		c.BasePort = freeport.Block(t)
	}
	if c.DataDir == "" {
		c.DataDir = TempDir(t)
	}
	if c.Log == nil {
		c.Log = t.Output()
	}
}

// WaitReady waits until the cluster is ready and returns its leader.
func WaitReady(t testing.TB, c *localcluster.Cluster) *localcluster.Node {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), ReadyTimeout)
	defer cancel()
	leader, err := c.WaitReady(ctx)
	require.NoError(t, err)
	return leader
}
