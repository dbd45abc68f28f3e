package main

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
	late := func(l *load) time.Duration { return l.tallies[0].succeeded.percentile(700) }
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLoad(stall)
		l.rate, l.duration = 100, 995*time.Millisecond
		l.run(t.Context(), t.Context())
		require.Equal(t, uint64(100), l.tallies[0].succeeded.count)
		require.Zero(t, l.missed)
		require.Equal(t, 500*time.Millisecond, l.tallies[0].succeeded.max)
		require.Greater(t, late(l), 100*time.Millisecond)

		free := newFakeLoad(stall)
		free.ops = 100
		free.run(t.Context(), t.Context())
		require.Equal(t, uint64(100), free.tallies[0].succeeded.count)
		require.Less(t, late(free), 2*time.Millisecond, "without a rate, a stall does not delay other requests")
	})
}

func TestLoadCountsMissedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLoad(func(int) time.Duration { return 100 * time.Millisecond })
		l.rate, l.duration = 100, 950*time.Millisecond
		l.run(t.Context(), t.Context())
		require.Equal(t, uint64(10), l.tallies[0].succeeded.count, "in-flight requests must complete")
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
		require.Equal(t, map[client.Code]uint64{client.CodeUnanswered: 1}, l.tallies[0].errors)
		require.Equal(t, client.Unknown, l.outcome())
	})
}
