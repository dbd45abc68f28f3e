package main

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// respondsAfter returns a request that succeeds after d.
func respondsAfter(d time.Duration) func(context.Context, int64) error {
	return func(context.Context, int64) error { time.Sleep(d); return nil }
}

func TestLoadKeepsFixedNumberOfRequestsInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done, err := load{inFlight: 10, duration: time.Second}.run(t.Context(), respondsAfter(2*time.Millisecond))
		require.NoError(t, err)
		require.Equal(t, 5000.0, done.Rate())
		require.Equal(t, 2*time.Millisecond, done.percentile(0.99))
	})
}

func TestLoadStopsAtRequestLimit(t *testing.T) {
	var sum atomic.Int64
	done, err := load{inFlight: 7, duration: time.Minute, requests: 100}.run(t.Context(), func(_ context.Context, i int64) error {
		sum.Add(i)
		return nil
	})
	require.NoError(t, err)
	require.Len(t, done.latencies, 100)
	require.EqualValues(t, 100*101/2, sum.Load(), "each request number must be used once")
}

// A failed request is retried, and the retries count toward its latency. If a request never
// succeeds, the whole load run fails.
func TestLoadRetriesFailedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := errors.New("broken")
		begin := time.Now()
		done, err := load{inFlight: 1, duration: time.Minute, requests: 1}.run(t.Context(), func(context.Context, int64) error {
			if time.Since(begin) < time.Second {
				return broken
			}
			return nil
		})
		require.NoError(t, err)
		require.Equal(t, []time.Duration{time.Second}, done.latencies)
		_, err = load{inFlight: 2, duration: time.Second}.run(t.Context(), func(context.Context, int64) error { return broken })
		require.ErrorIs(t, err, broken)
	})
}

func TestLongestGapIncludesRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const killedAt, outage = 100 * time.Millisecond, time.Second
		begin := time.Now()
		killed := func() bool { return time.Since(begin) >= killedAt }
		gap, err := longestGap(t.Context(), func(context.Context, int64) error {
			if killed() && time.Since(begin) < killedAt+outage {
				return errors.New("no leader")
			}
			time.Sleep(time.Millisecond)
			return nil
		}, killed)
		require.NoError(t, err)
		require.Equal(t, outage+time.Millisecond, gap)
		require.Equal(t, killedAt+gap+gapMargin, time.Since(begin))
	})
}

func TestErrorsNameTheArgument(t *testing.T) {
	valid := options{rounds: 1, duration: time.Second, fill: keys, output: "json"}
	require.NoError(t, valid.validate(nil))
	require.ErrorContains(t, valid.validate([]string{"etcd"}), `unexpected argument "etcd"`)
	for want, change := range map[string]func(*options){
		"-rounds is 0":    func(o *options) { o.rounds = 0 },
		"-duration is 0s": func(o *options) { o.duration = 0 },
		"-fill is 9999":   func(o *options) { o.fill-- },
		"-many is -1":     func(o *options) { o.largeKeys = -1 },
		`-o is "xml"`:     func(o *options) { o.output = "xml" },
	} {
		o := valid
		change(&o)
		require.ErrorContains(t, o.validate(nil), want)
	}
}

func TestPercentileUsesNearestRank(t *testing.T) {
	o := outcome{}
	for i := range 200 {
		o.latencies = append(o.latencies, time.Duration(i+1))
	}
	require.Equal(t, time.Duration(198), o.percentile(0.99))
	require.Equal(t, time.Duration(200), o.percentile(1))
}

// A request that fails, or that hangs because the leader died, must not delay later requests.
func TestWaitForSuccessIsNotBlockedByHangingRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		require.NoError(t, waitForSuccess(t.Context(), func(ctx context.Context, i int64) error {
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
		err := waitForSuccess(t.Context(), func(context.Context, int64) error { return errors.New("no leader") })
		require.ErrorContains(t, err, "no write succeeded before the timeout")
	})
}

func TestRatiosCompareValuesFromTheSameRound(t *testing.T) {
	var r results
	for _, round := range [][2]float64{{10, 5}, {300, 100}, {4, 4}} {
		r.add("writes", "ops/s", 0, round[0])
		r.add("writes", "ops/s", 1, round[1])
	}
	var table, json strings.Builder
	require.NoError(t, r.write(&table, "table"))
	require.Regexp(t, `writes \(ops/s\) +\| 10\.0 +\| 5\.00 +\| 2\.00 \(1\.00 to 3\.00\) +\|`, table.String())
	require.NoError(t, r.write(&json, "json"))
	require.JSONEq(t, `[{"name": "writes", "unit": "ops/s", "kvonce": {"median": 10, "least": 4, "most": 300},
		"etcd": {"median": 5, "least": 4, "most": 100}, "ratio": {"median": 2, "least": 1, "most": 3}}]`, json.String())
}

func TestRatioIsQuotientOfMedians(t *testing.T) {
	r := results{{name: "writes", unit: "ops/s", values: [2][]float64{{10, 20, 30}, {10, 40, 5}}}}
	require.Equal(t, spread{Median: 2, Least: 0.5, Most: 6}, r.lines()[0].Ratio)
	require.Equal(t, "0.00042", formatNumber(0.000423))
}

func TestChartHasProportionalBarsWithUnits(t *testing.T) {
	chart := results{
		{name: "writes, 1 in flight", unit: "ops/s", values: [2][]float64{{300}, {150}}},
		{name: "not selected", unit: "MiB", values: [2][]float64{{1}, {2}}},
	}.chart()
	require.Regexp(t, `width="370.0".*>kvonce 300 ops/s<`, chart)
	require.Regexp(t, `width="185.0".*>etcd 150 ops/s<`, chart)
	require.NotContains(t, chart, "MiB")
}

func TestEachWorkerUsesItsOwnClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent [3]int
		_, err := load{inFlight: 3, duration: time.Second}.runPerWorker(t.Context(), func(worker int) harness.Request {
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
