package nodetest

import (
	"context"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
)

func countWatchStreams(n *atomic.Int64) Option {
	return WithDialOptions(grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc,
		conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		if strings.HasSuffix(method, "/Watch") {
			n.Add(1)
		}
		return open(ctx, desc, conn, method, options...)
	}))
}

func TestLocksAreRenewedBeforeTheirWatchesRestart(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		var streams atomic.Int64
		c, link := f.overFaultyLink(countWatchStreams(&streams))
		locks := make([]*Lock, 50)
		for i := range locks {
			var err error
			locks[i], err = c.Lock(testCtx(t), strconv.Itoa(i))
			require.NoError(t, err)
		}
		allWatched := func() bool { return streams.Load() == int64(len(locks)) }
		time.Sleep(time.Second)
		require.True(t, allWatched())

		streams.Store(0)
		link.Cut()
		time.Sleep(2 * time.Second)
		before := locks[0].ValidUntil()
		link.Heal()
		require.Eventually(t, func() bool { return locks[0].ValidUntil().After(before) }, time.Minute, 10*time.Millisecond)
		require.Zero(t, streams.Load())

		require.Eventually(t, allWatched, time.Minute, time.Second)
		for _, l := range locks {
			require.NoError(t, l.Context().Err())
			_, err := f.Delete(testCtx(t), l.Key())
			require.NoError(t, err)
			time.Sleep(monitorDelay)
			require.ErrorIs(t, context.Cause(l.Context()), ErrLockLost)
		}
	})
}

func TestWatchOfALockDoesNotDialMoreNodesBecauseOneIsBusy(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ports := &fake.BusyPorts{Delay: func(n int64) time.Duration { return time.Duration(min(n-1, 1)) * fake.SlowHandshake(n) },
			Dial: func(ctx context.Context, _ string) (net.Conn, error) { return f.listener.Load().DialContext(ctx) }}
		c, err := Open(t.Context(), WithPinnedEndpoints("127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"), WithDialOptions(ports.Dialer()))
		require.NoError(t, err)
		defer func() { require.NoError(t, c.Close(t.Context())) }()
		lock := f.mustLock(c)
		time.Sleep(21 * time.Second)
		require.EqualValues(t, 2, ports.Dials.Load(), "one for the session and one for the watch")
		f.forceRelease(lock)
		time.Sleep(monitorDelay)
		require.ErrorIs(t, context.Cause(lock.Context()), ErrLockLost)
	})
}

func TestAttemptsInAnOutageDoNotGrowWithTheNumberOfWatches(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		var streams atomic.Int64
		c, link := f.overFaultyLink(countWatchStreams(&streams))
		link.Cut()
		var watches sync.WaitGroup
		ctx := within(t, 900*time.Millisecond)
		for range 1000 {
			watches.Go(func() {
				for range c.Watch(ctx, "k") {
				}
			})
		}
		watches.Wait()
		require.LessOrEqual(t, streams.Load(), int64(5*maxWatchSearches))
	})
}
