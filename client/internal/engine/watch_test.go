package engine_test

import (
	"context"
	"encoding/hex"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var errDisconnect = status.Error(codes.Unavailable, "disconnected by the test")

func TestWatchRejectsInvalidOptions(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open()
		for want, options := range map[string][]WatchOption{
			"WatchPrefix and WatchUntil":           {WatchPrefix(), WatchUntil("z")},
			"WatchAfter and WatchWithListing":      {WatchAfter(0), WatchWithListing()},
			"WatchWithReset and WatchWithoutReset": {WatchWithReset(), WatchWithoutReset()},
			"greater than its start":               {WatchUntil("k")},
			"invalid heartbeat 1ms":                {WatchHeartbeat(time.Millisecond)},
			"invalid heartbeat 1h":                 {WatchHeartbeat(time.Hour)},
			`invalid cluster ID "abcd"`:            {WatchCluster("abcd")},
		} {
			require.ErrorContains(t, testclient.WatchInBackground(t.Context(), t, c, options...).Fails(ErrInvalid), want)
		}
		for _, err := range c.Watch(t.Context(), "") {
			require.ErrorIs(t, err, ErrKeyEmpty)
		}
		require.Zero(t, f.dials.Load())
	})
}

func TestWatchOptionsSelectTheKeyRange(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		for end, options := range map[string][]WatchOption{
			"k\x00": nil, "l": {WatchPrefix()}, "x": {WatchUntil("x")}, "": {WatchUntil("")},
		} {
			f.watch(options...)
			call := f.next("n1").start(1)
			require.Equal(t, []string{"k", end}, []string{string(call.Start), string(call.End)})
		}
	})
}

func TestWatchWithoutAPositionResumesFromItsStartingRevision(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := f.watch(WatchProgress())
		call := f.next("n1")
		require.Equal(t, kvoncev1.WatchRequest_FROM_NOW, call.Mode)
		call.start(7).end(errDisconnect)
		w.Yields("7")
		f.next("n2").resume(7).puts(8, "a").puts(9)
		require.Equal(t, hex.EncodeToString([]byte(watchedCluster)), w.Yields("8 a").ClusterID)
		w.Yields("9")
	})
}

func TestWatchYieldsOnlyWholeRevisions(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := f.watch(WatchAfter(1))
		f.next("n1").resume(1).partial(1, "a").puts(2, "b").partial(3, "c", "d").end(errDisconnect)
		w.Yields("2 a b")
		f.next("n2").resume(2).partial(3, "c", "d").partial(3, "e").puts(4)
		w.Yields("4 c d e")
	})
}

func TestWatchRestartsAnInterruptedListing(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := f.watch(WatchWithListing(), WatchWithoutReset())
		f.next("n1").list(5).partial(5, "a").end(errDisconnect)
		w.Yields("5 reset listing more a")
		f.next("n2").list(6).partial(6, "b").puts(6, "c").end(errDisconnect)
		w.Yields("6 reset listing more b")
		w.Yields("6 listing c")
		f.next("n3").resume(6).puts(7, "d")
		w.Yields("7 d")
	})
}

func TestWatchTriesEveryNodeBeforeAReset(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := f.watch(WatchAfter(3), WatchWithReset())
		f.next("n1").welcome().reject(kvoncev1.Code_HISTORY_GONE)
		f.next("n2").resume(3).reject(kvoncev1.Code_HISTORY_GONE)
		f.next("n3").welcome().reject(kvoncev1.Code_NOT_READY)
		f.next("n3").resume(3).puts(4, "a").reject(kvoncev1.Code_HISTORY_GONE)
		w.Yields("4 a")

		// The watch has advanced, so it tries the other nodes again. They may have the changes
		// after its new position.
		f.next("n1").welcome().reject(kvoncev1.Code_HISTORY_GONE)
		f.next("n2").end(errDisconnect)
		f.next("n1").list(9).puts(9)
		w.Yields("9 reset listing")
	})
}

func TestWatchWithoutAListingFailsOnMissingHistory(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := f.watch(WatchAfter(3))
		for range 3 {
			f.any().resume(3).reject(kvoncev1.Code_HISTORY_GONE)
		}
		require.ErrorContains(t, w.Fails(ErrHistoryGone), "after revision 3")
	})
}

func TestWatchWithAListingResetsUnlessThatIsDisabled(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := f.watch(WatchWithListing(), WatchWithoutReset())
		loseHistory := func() {
			f.any().list(3).puts(3).reject(kvoncev1.Code_HISTORY_GONE)
			w.Yields("3 reset listing")
			for range 2 {
				f.any().resume(3).reject(kvoncev1.Code_HISTORY_GONE)
			}
		}
		loseHistory()
		w.Fails(ErrHistoryGone)

		w = f.watch(WatchWithListing())
		loseHistory()
		f.any().list(9).puts(9, "a")
		w.Yields("9 reset listing a")
	})
}

// If a node installs a snapshot while a watch is starting, it rejects the watch, even if the watch
// has no position to resume from.
func TestWatchWithoutAPositionRetriesWhenHistoryIsMissing(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := f.watch(WatchProgress())
		for range 3 {
			f.any().welcome().reject(kvoncev1.Code_HISTORY_GONE)
		}
		f.next("n1").start(4)
		w.Yields("4")
	})
}

func TestWatchFollowsARestoredCluster(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open()
		w := testclient.WatchInBackground(t.Context(), t, c, WatchWithReset())
		f.next("n1").start(9).end(errDisconnect)
		call := f.next("n2")
		require.Equal(t, watchedCluster, string(call.Hello.Incarnation))
		call.otherCluster(&kvoncev1.Succession{})
		f.any().list(4).puts(4, "a")
		require.Equal(t, hex.EncodeToString([]byte(successor)), w.Yields("4 reset listing a").ClusterID)

		testclient.WatchInBackground(t.Context(), t, c, WatchAfter(4))
		require.Equal(t, successor, string(f.any().resume(4).Hello.Incarnation), "later watches expect the new cluster")

		w = testclient.WatchInBackground(t.Context(), t, c, WatchAfter(2),
			WatchCluster(hex.EncodeToString([]byte(watchedCluster))))
		call = f.any()
		require.Equal(t, watchedCluster, string(call.Hello.Incarnation))
		call.otherCluster(&kvoncev1.Succession{})
		require.ErrorContains(t, w.Fails(ErrHistoryGone), "restored")
	})
}

func TestWatchFailsOnAnUnrelatedCluster(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open()
		w := testclient.WatchInBackground(t.Context(), t, c)
		f.next("n1").start(9).end(errDisconnect)
		for range 2 * engine.MaxFatalRounds { // The watch keeps trying, because an unreachable node may come back.
			f.any().otherCluster(nil)
			f.any().otherCluster(nil)
			f.any().end(errDisconnect)
		}
		for range 3 * engine.MaxFatalRounds {
			f.any().otherCluster(nil)
		}
		w.Fails(ErrWrongCluster)
		testclient.WatchInBackground(t.Context(), t, c)
		require.Empty(t, f.any().Hello.Incarnation, "a new watch may use the new cluster")
	})
}

func TestWatchTimesOutOnUnresponsiveNodeButNotOnSlowConsumer(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := f.watch(WatchHeartbeat(time.Second))
		call := f.next("n1").start(1).puts(2, "a")
		require.EqualValues(t, 1000, call.HeartbeatMs)
		time.Sleep(8 * time.Second)
		w.Yields("2 a")
		call.puts(3, "b")
		w.Yields("3 b")

		silent := time.Now()
		call = f.next("n2").resume(3)
		require.Equal(t, 3*time.Second, time.Since(silent))
		call.reject(kvoncev1.Code_NOT_READY)
		f.next("n3").resume(3)
	})
}

func TestWatchRereadsTheTokenBeforeFailing(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte("old"), 0o600))
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		w := testclient.WatchInBackground(t.Context(), t, f.open(WithTokenFile(file)))
		call := f.next("n1").start(1)
		require.NoError(t, os.WriteFile(file, []byte("new"), 0o600))
		call.reject(kvoncev1.Code_UNAUTHENTICATED)
		call = f.next("n1").resume(1)
		require.Equal(t, []string{"Bearer new"}, metadata.ValueFromIncomingContext(call.stream.Context(), "authorization"))
		call.reject(kvoncev1.Code_NOT_ALLOWED)
		f.next("n1").welcome().reject(kvoncev1.Code_NOT_ALLOWED)
		require.ErrorContains(t, w.Fails(ErrNotAllowed), "watch: NOT_ALLOWED: rejected by the test")

		w = testclient.WatchInBackground(t.Context(), t, f.open(WithTokenFile(file+".missing")))
		require.ErrorContains(t, w.Fails(ErrUnauthenticated), "cannot read the token file")
	})
}

func TestWatchPrefersTheLeader(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open(WithEndpoints(watchAddress("n2")))
		w := testclient.WatchInBackground(t.Context(), t, c, WatchProgress())
		follower := f.next("n2").start(1)
		f.next("n1").start(2)
		w.Yields("2")
		<-follower.stream.Context().Done()

		w = testclient.WatchInBackground(t.Context(), t, c, WatchProgress())
		f.next("n1").start(3)
		w.Yields("3")
		require.EqualValues(t, 2, f.dials.Load())

		w = testclient.WatchInBackground(t.Context(), t, f.open(WithEndpoints(watchAddress("n2"))), WatchProgress())
		f.next("n2").start(4)
		f.next("n1").end(errDisconnect)
		w.Yields("4")

		w = testclient.WatchInBackground(t.Context(), t, f.open(WithPinnedEndpoints(watchAddress("n2"))), WatchProgress())
		f.next("n2").start(5)
		w.Yields("5")
		require.Empty(t, f.calls)
	})
}

func TestWatchesShareConnections(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open()
		ctx, cancel := context.WithCancel(t.Context())
		const watches = 1100
		for range watches {
			testclient.WatchInBackground(ctx, t, c)
		}
		for range watches {
			f.next("n1").start(1)
		}
		require.EqualValues(t, 2, f.dials.Load())
		cancel()
		time.Sleep(engine.WatchLinger + time.Second)
		require.Zero(t, testclient.DriverOf(c).WatchConnections())
	})
}

func TestWatchEndsPromptly(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c, began := f.open(), time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		cancelled := testclient.WatchInBackground(ctx, t, c)
		call := f.next("n1").start(1).puts(2, "a").puts(3, "buffered")
		starting := testclient.WatchInBackground(ctx, t, c)
		f.next("n1")
		synctest.Wait()
		cancel()
		cancelled.Yields("2 a")
		cancelled.Fails(context.Canceled)
		require.ErrorIs(t, starting.Fails(context.Canceled), ErrUnavailable)
		<-call.stream.Context().Done()

		go func() {
			for range c.Watch(t.Context(), "k") {
				break
			}
		}()
		<-f.next("n1").start(1).puts(2, "a").stream.Context().Done()

		closed := testclient.WatchInBackground(t.Context(), t, c)
		f.next("n1").start(1)
		require.NoError(t, c.Close(t.Context()))
		closed.Fails(ErrClosed)
		testclient.WatchInBackground(t.Context(), t, c).Fails(ErrClosed)
		require.Zero(t, time.Since(began))
	})
}

func TestCancelledWatchDoesNotCountAgainstItsNode(t *testing.T) {
	withWatchNodes(t, func(t *testing.T, f *watchNodes) {
		c := f.open()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		// A cancellation can reach the stream before it reaches the context of the attempt.
		require.Error(t, testclient.DriverOf(c).OpenWatch(ctx, t.Context(), watchAddress("n1")))
		testclient.WatchInBackground(t.Context(), t, c)
		f.next("n1")
	})
}
