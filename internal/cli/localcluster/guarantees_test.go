package localcluster_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/planted"
)

// start runs a three-process cluster until the test ends. Nodes that exit are restarted.
func start(tb testing.TB) *localcluster.Cluster {
	tb.Helper()
	return clustertest.Start(tb, localcluster.Config{RestartDelay: 200 * time.Millisecond})
}

func open(tb testing.TB, c *localcluster.Cluster, options ...client.Option) *client.Client {
	tb.Helper()
	k, err := client.Open(context.Background(), append(options, client.WithEndpoints(c.Endpoints()...))...)
	require.NoError(tb, err)
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), clustertest.ReadyTimeout)
		defer cancel()
		require.NoError(tb, k.Close(ctx))
	})
	return k
}

// within returns a context that is cancelled after d or when the test ends.
func within(tb testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	tb.Cleanup(cancel)
	return ctx
}

// load increments a key from many goroutines until it is stopped.
type load struct {
	acknowledged, replayed atomic.Int64
	// Time from the start to the last acknowledgement, and the longest gap between
	// acknowledgements, in nanoseconds.
	last, gap atomic.Int64
	stop      context.CancelFunc
	wg        sync.WaitGroup
	failed    atomic.Pointer[error]
	// awaited is set while the test waits for progress.
	awaited atomic.Bool
}

func startLoad(k *client.Client, key string, workers int) *load {
	return startPausingLoad(k, key, workers, 0)
}

// startLightLoad is for tests that only need the cluster to keep serving. Its workers pause between
// increments, except while the test waits for progress.
func startLightLoad(k *client.Client, key string, workers int) *load {
	return startPausingLoad(k, key, workers, 100*time.Millisecond)
}

func startPausingLoad(k *client.Client, key string, workers int, pause time.Duration) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{stop: cancel}
	begin := time.Now()
	for range workers {
		l.wg.Go(func() {
			for ctx.Err() == nil {
				r, err := k.Increment(context.Background(), key, 1) // no deadline, so the outcome is always known
				if err != nil {
					l.failed.Store(&err)
					return
				}
				l.acknowledged.Add(1)
				now := int64(time.Since(begin))
				l.gap.Store(max(l.gap.Load(), now-l.last.Swap(now)))
				if r.Replayed {
					l.replayed.Add(1)
				}
				if !l.awaited.Load() {
					time.Sleep(pause)
				}
			}
		})
	}
	return l
}

// progress waits until n more increments are acknowledged.
func (l *load) progress(tb testing.TB, n int64) {
	tb.Helper()
	l.awaited.Store(true)
	defer l.awaited.Store(false)
	want := l.acknowledged.Load() + n
	require.Eventually(tb, func() bool { return l.acknowledged.Load() >= want }, clustertest.ReadyTimeout, 5*time.Millisecond)
}

// finish stops the load and checks that the counter equals the number of acknowledged increments.
func (l *load) finish(tb testing.TB, k *client.Client, key string) {
	tb.Helper()
	l.stop()
	l.wg.Wait()
	if err := l.failed.Load(); err != nil {
		require.NoError(tb, *err)
	}
	require.Equal(tb, l.acknowledged.Load(), l.counter(tb, k, key))
}

func (l *load) counter(tb testing.TB, k *client.Client, key string) int64 {
	tb.Helper()
	got, err := k.Get(within(tb, clustertest.ReadyTimeout), key)
	require.NoError(tb, err)
	n, err := strconv.ParseInt(string(got.Value), 10, 64)
	require.NoError(tb, err)
	return n
}

// A kill tests deduplication only if it falls between a write's replication and its response, so
// the kills continue until a response has been replayed.
func TestG1G2CounterIsExactAfterTenLeaderKills(t *testing.T) {
	slow.Test(t)
	c := start(t)
	k := open(t, c)
	l := startLoad(k, "n", 32)
	for kills := 0; kills < 10 || (l.replayed.Load() == 0 && kills < 30); kills++ {
		l.progress(t, 200)
		f, err := c.KillLeader(within(t, clustertest.ReadyTimeout))
		require.NoError(t, err)
		t.Logf("killed %s, next leader after %v", f.Killed.ID(), f.After.Round(time.Millisecond))
	}
	l.finish(t, k, "n")
	t.Logf("%d acknowledged, %d of them replayed", l.acknowledged.Load(), l.replayed.Load())
	require.Greater(t, l.acknowledged.Load(), int64(1000))
	require.Positive(t, l.replayed.Load(), "no retry got a stored response")
}

// This test validates the testing approach: with deduplication disabled in the server, the counter
// must exceed the number of acknowledged increments.
func TestG1ViolationIsDetectedWhenDeduplicationIsDisabled(t *testing.T) {
	slow.FullOnly(t)
	overlay, err := planted.Overlay("no-duplicate-check", t.TempDir())
	require.NoError(t, err)
	c := clustertest.Start(t, localcluster.Config{Binary: clustertest.Build(t, overlay), RestartDelay: 200 * time.Millisecond})
	k := open(t, c)
	l := startLoad(k, "n", 32)
	for range 20 {
		l.progress(t, 200)
		_, err := c.KillLeader(within(t, clustertest.ReadyTimeout))
		require.NoError(t, err)
		l.progress(t, 1)
		// Each worker has at most one increment in flight.
		if got := l.counter(t, k, "n"); got > l.acknowledged.Load()+32 {
			l.stop()
			l.wg.Wait()
			return
		}
	}
	t.Fatal("twenty leaders were killed and no duplicate was noticed")
}

// The leader is paused, and reads are sent to it on open connections. A new leader acknowledges a
// write, and then the old leader resumes. Each read must return the new value or an error (etcd
// #20418).
func TestG5PausedLeaderServesNoStaleRead(t *testing.T) {
	slow.Test(t)
	const readers = 16
	rounds := slow.Size(6, 30)
	c := start(t)
	succeeded := 0
	for round := range rounds {
		l, err := c.WaitReady(within(t, clustertest.ReadyTimeout))
		require.NoError(t, err)
		writeExcluding(t, c, nil, strconv.Itoa(2*round))
		pinned := openPinned(t, l)
		_, err = pinned.Get(within(t, clustertest.ReadyTimeout), "k")
		require.NoError(t, err)
		require.NoError(t, l.Pause(within(t, clustertest.ReadyTimeout)))
		fresh := strconv.Itoa(2*round + 1)
		writeExcluding(t, c, l, fresh)
		read := startReaders(within(t, 5*time.Second), pinned, readers)
		require.NoError(t, l.Continue(within(t, clustertest.ReadyTimeout)))
		for range readers {
			if v, ok := <-read; ok && v != "" {
				succeeded++
				require.Equal(t, fresh, v, "round %d", round)
			}
		}
	}
	t.Logf("%d of %d reads in %d rounds succeeded, none of them stale", succeeded, rounds*readers, rounds)
	require.Greater(t, succeeded, rounds, "too few reads succeeded for the test to be meaningful")
}

// openPinned opens a client that connects only to n.
func openPinned(tb testing.TB, n *localcluster.Node) *client.Client {
	tb.Helper()
	k, err := client.Open(context.Background(), client.WithPinnedEndpoints(n.ClientAddress()))
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, k.Close(within(tb, clustertest.ReadyTimeout))) })
	return k
}

// writeExcluding stores a value under the key "k", using any node except the excluded one.
func writeExcluding(tb testing.TB, c *localcluster.Cluster, excluded *localcluster.Node, value string) {
	tb.Helper()
	var endpoints []string
	for _, n := range c.Nodes() {
		if n != excluded {
			endpoints = append(endpoints, n.ClientAddress())
		}
	}
	k, err := client.Open(context.Background(), client.WithPinnedEndpoints(endpoints...))
	require.NoError(tb, err)
	_, err = k.Put(within(tb, clustertest.ReadyTimeout), "k", []byte(value))
	require.NoError(tb, err)
	require.NoError(tb, k.Close(within(tb, clustertest.ReadyTimeout)))
}

// startReaders starts n concurrent reads and returns a channel that receives their values. A failed
// read sends "".
func startReaders(ctx context.Context, k *client.Client, n int) <-chan string {
	values := make(chan string, n)
	for range n {
		go func() {
			got, err := k.Get(ctx, "k")
			if err != nil {
				values <- ""
				return
			}
			values <- string(got.Value)
		}()
	}
	return values
}

// In a rolling restart, each leader transfers leadership before it stops, so clients never wait for
// an election timeout.
func TestG1RollingRestartUnderLoadAvoidsElectionTimeouts(t *testing.T) {
	slow.Test(t)
	const election = 5 * time.Second // long, so that a machine stall is not mistaken for an election
	timeout := election.String()
	c := clustertest.Start(t, localcluster.Config{Flags: []string{"--heartbeat-timeout", timeout, "--election-timeout", timeout, "--leader-lease-timeout", timeout}})
	k := open(t, c)
	l := startLoad(k, "n", 32)
	l.progress(t, 500)
	for _, n := range c.Nodes() {
		require.NoError(t, n.Restart(within(t, clustertest.ReadyTimeout)))
		_, err := c.WaitReady(within(t, clustertest.ReadyTimeout))
		require.NoError(t, err)
		l.progress(t, 500)
	}
	l.finish(t, k, "n")
	gap := time.Duration(l.gap.Load())
	t.Logf("%d acknowledged, %d replayed, longest time without an acknowledgement %v", l.acknowledged.Load(), l.replayed.Load(), gap)
	require.Less(t, gap, election, "no client may have to wait for an election timeout")
}

func TestG1DataSurvivesFullClusterRestart(t *testing.T) {
	slow.Test(t)
	c := start(t)
	k := open(t, c)
	l := startLoad(k, "n", 16)
	l.progress(t, 500)
	for _, n := range c.Nodes() {
		_, err := n.Kill(within(t, clustertest.ReadyTimeout))
		require.NoError(t, err)
	}
	_, err := c.WaitReady(within(t, clustertest.ReadyTimeout))
	require.NoError(t, err)
	l.finish(t, k, "n")
}
