//go:build unix

package conformance

import (
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/parallel"
	"github.com/kvonce/kvonce/internal/wire/certs"
)

const (
	// waitTimeout limits how long a test waits for any expected event.
	waitTimeout = time.Minute
	// attemptLimit is how long the SDKs wait for a response before they retry.
	attemptLimit = 3 * time.Second
	// shortTimeout is the timeout of calls that are meant to time out. If the request must be sent
	// before then, use timeOutAfter.
	shortTimeout = 4 * time.Second
	// shortLease is the lease duration for cases that wait for a lease to expire. Until then, it
	// must survive: a renewal has two thirds of it, which covers a stall of 5 s and a slow attempt.
	shortLease = 15 * time.Second
	pollEvery  = 100 * time.Millisecond
)

func TestMain(m *testing.M) {
	// Tests wait for their turn while they count as running, so only turns may limit them.
	parallel.SetDefault(1000)
	os.Exit(clustertest.Main(m))
}

// turns limits how many parallel tests use a resource at once.
type turns chan struct{}

// take is like t.Parallel, but also waits for a turn, which lasts until the test ends.
func (q turns) take(t *testing.T) {
	t.Parallel()
	q <- struct{}{}
	t.Cleanup(func() { <-q })
}

// machine is for the top-level tests. Each has a cluster and several SDK processes, and all of them
// together would starve each other.
var machine = make(turns, 3)

// newCA creates a certificate authority and node certificates, and returns their directory.
func newCA(t *testing.T, nodes ...string) string {
	dir := filepath.Join(t.TempDir(), "certs")
	require.NoError(t, certs.Init(dir, "conformance"))
	for _, id := range nodes {
		require.NoError(t, certs.Issue(dir, id, certs.Node, []string{"127.0.0.1"}))
	}
	return dir
}

// eventually polls a condition in the test's goroutine, so that the condition can use package
// require. It may be waiting for a process to start, or for a call that takes up to waitTimeout.
func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(2 * waitTimeout); !condition(); time.Sleep(pollEvery) {
		require.True(t, time.Now().Before(deadline), "timed out waiting until %s", what)
	}
}

// runConcurrently runs named subtests concurrently and waits for them. Unlike subtests that call
// t.Parallel, they do not count against the -parallel limit.
func runConcurrently[T any](t *testing.T, variants map[string]T, test func(*testing.T, T)) {
	var wg sync.WaitGroup
	for name, variant := range variants {
		wg.Go(func() { t.Run(name, func(t *testing.T) { test(t, variant) }) })
	}
	wg.Wait()
}

func awaitClosed(t *testing.T, what string, done <-chan struct{}) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(waitTimeout):
		require.FailNow(t, "timed out waiting until "+what)
	}
}
