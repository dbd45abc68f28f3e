package harness

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLoadKeepsItsRateUntilItIsStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stop := make(chan struct{})
		time.AfterFunc(995*time.Millisecond, func() { close(stop) })
		l := Load{InFlight: 8, Duration: time.Minute, Rate: 100, Stop: stop}
		done, err := l.Run(t.Context(), time.Minute, func(int) Request {
			return func(context.Context, int64) error { return nil }
		})
		require.NoError(t, err)
		require.Equal(t, Outcome{Requests: 100, Elapsed: 995 * time.Millisecond}, done)
	})
}

// respondsAfter returns a request that succeeds after d.
func respondsAfter(d time.Duration) func(context.Context, int64) error {
	return func(context.Context, int64) error { time.Sleep(d); return nil }
}

func TestLoadKeepsFixedNumberOfRequestsInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done, err := Load{InFlight: 10, Duration: time.Second}.RunRetrying(t.Context(), respondsAfter(2*time.Millisecond))
		require.NoError(t, err)
		require.Equal(t, 5000.0, done.Rate())
		require.Equal(t, 2*time.Millisecond, done.Latencies.Percentile(0.99))
	})
}

func TestLoadStopsAtRequestLimit(t *testing.T) {
	var sum atomic.Int64
	l := Load{InFlight: 7, Duration: time.Minute, Limit: 100}
	done, err := l.RunRetrying(t.Context(), func(_ context.Context, i int64) error {
		sum.Add(i)
		return nil
	})
	require.NoError(t, err)
	require.Len(t, done.Latencies, 100)
	require.EqualValues(t, 99*100/2, sum.Load(), "each request number must be used once")
}

// A failed request is retried, and the retries count toward its latency. If a request never
// succeeds, the whole load run fails.
func TestLoadRetriesFailedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := errors.New("broken")
		begin := time.Now()
		l := Load{InFlight: 1, Duration: time.Minute, Limit: 1}
		done, err := l.RunRetrying(t.Context(), func(context.Context, int64) error {
			if time.Since(begin) < time.Second {
				return broken
			}
			return nil
		})
		require.NoError(t, err)
		require.Equal(t, Latencies{time.Second}, done.Latencies)
		_, err = Load{InFlight: 2, Duration: time.Second}.RunRetrying(t.Context(), func(context.Context, int64) error { return broken })
		require.ErrorIs(t, err, broken)
	})
}

func TestEachWorkerUsesItsOwnClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent [3]int
		l := Load{InFlight: 3, Duration: time.Second}
		_, err := l.RunTimed(t.Context(), func(worker int) Request {
			return func(context.Context, int64) error {
				sent[worker]++
				time.Sleep(100 * time.Millisecond)
				return nil
			}
		})
		require.NoError(t, err)
		require.Equal(t, [3]int{10, 10, 10}, sent)
	})
}

// A request that fails, or that hangs because the leader died, must not delay later requests.
func TestWaitForSuccessIsNotBlockedByHangingRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		require.NoError(t, WaitForSuccess(t.Context(), func(ctx context.Context, i int64) error {
			switch {
			case i == 0:
				<-ctx.Done()
				return ctx.Err()
			case time.Since(begin) < time.Second:
				return errors.New("no leader")
			}
			return nil
		}))
		require.Equal(t, time.Second, time.Since(begin))
		err := WaitForSuccess(t.Context(), func(context.Context, int64) error { return errors.New("no leader") })
		require.ErrorContains(t, err, "no request succeeded before the timeout")
	})
}

func TestPercentileUsesNearestRank(t *testing.T) {
	var latencies Latencies
	for i := range 200 {
		latencies = append(latencies, time.Duration(i+1))
	}
	require.Equal(t, time.Duration(198), latencies.Percentile(0.99))
	require.Equal(t, time.Duration(200), latencies.Percentile(1))
}
