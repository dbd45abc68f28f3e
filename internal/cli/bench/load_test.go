package bench

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

// newFakeLoad returns a load whose nth request completes after latency(n), or fails if ctx is done
// first.
func newFakeLoad(latency func(n int) time.Duration) *load {
	n := 0
	return &load{workers: 1, afterRequest: func() {}, request: func(ctx context.Context, _ int) (int, error) {
		n++
		select {
		case <-time.After(latency(n)):
			return 0, nil
		case <-ctx.Done():
			return 0, &client.Error{Code: client.CodeUnanswered, Outcome: client.Unknown}
		}
	}}
}

// One response takes 500 ms. The requests that were scheduled during that stall are sent late, and
// the delay counts towards their latency.
func TestFixedRateLatencyIncludesStallDelay(t *testing.T) {
	stall := func(n int) time.Duration {
		if n == 11 {
			return 500 * time.Millisecond
		}
		return time.Millisecond
	}
	late := func(l *load) time.Duration { return l.tallies[0].Succeeded.Percentile(700) }
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLoad(stall)
		l.rate, l.duration = 100, 995*time.Millisecond
		l.run(t.Context(), t.Context())
		require.Equal(t, uint64(100), l.tallies[0].Succeeded.Count)
		require.Zero(t, l.missed)
		require.Equal(t, 500*time.Millisecond, l.tallies[0].Succeeded.Max)
		require.Greater(t, late(l), 100*time.Millisecond)

		free := newFakeLoad(stall)
		free.ops = 100
		free.run(t.Context(), t.Context())
		require.Equal(t, uint64(100), free.tallies[0].Succeeded.Count)
		require.Less(t, late(free), 2*time.Millisecond, "without a rate, a stall does not delay other requests")
	})
}

func TestLoadCountsMissedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLoad(func(int) time.Duration { return 100 * time.Millisecond })
		l.rate, l.duration = 100, 950*time.Millisecond
		l.run(t.Context(), t.Context())
		require.Equal(t, uint64(10), l.tallies[0].Succeeded.Count, "in-flight requests must complete")
		require.Equal(t, uint64(95-10), l.missed)
		require.Equal(t, time.Second, l.took)
	})
}

func TestLoadStopsWhenContextIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		l := newFakeLoad(func(n int) time.Duration { return time.Duration(n) * time.Hour })
		l.duration = 24 * time.Hour
		l.run(ctx, t.Context())
		require.Equal(t, time.Minute, l.took)
		require.Equal(t, map[client.Code]uint64{client.CodeUnanswered: 1}, l.tallies[0].Errors)
		require.Equal(t, client.Unknown, l.outcome())
	})
}

func TestLoadTalliesEachRequestTypeSeparately(t *testing.T) {
	var l load
	l.count(0, time.Millisecond, nil)
	l.count(1, 0, &client.Error{Code: "BUSY", Outcome: client.NotApplied})
	l.count(1, 0, &client.Error{Code: client.CodeUnanswered, Outcome: client.Unknown})
	require.Equal(t, uint64(1), l.tallies[0].Succeeded.Count)
	require.Empty(t, l.tallies[0].Errors)
	require.Equal(t, Tally{Errors: map[client.Code]uint64{"BUSY": 1, client.CodeUnanswered: 1}, Unknown: 1}, l.tallies[1])
}
