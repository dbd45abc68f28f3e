package bench

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// A percentile from the histogram is at least the exact value from a sorted list, and exceeds that
// value by less than 1%.
func TestLatencyPercentilesMatchSortedValues(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		magnitude := rapid.Custom(func(t *rapid.T) time.Duration {
			return time.Duration(rapid.Int64Range(0, math.MaxInt64>>rapid.IntRange(10, 62).Draw(t, "shift")).Draw(t, "time"))
		})
		times := rapid.SliceOfN(magnitude, 1, 500).Draw(t, "times")
		var l Latencies
		var sum time.Duration
		for _, d := range times {
			l.Add(d)
			sum += d
		}
		slices.Sort(times)
		require.Equal(t, times[0], l.Min)
		require.Equal(t, times[len(times)-1], l.Max)
		require.Equal(t, sum/time.Duration(len(times)), l.Mean())
		permille := rapid.Uint64Range(1, 1000).Draw(t, "permille")
		exact := times[(len(times)*int(permille)+999)/1000-1]
		got := l.Percentile(permille)
		require.GreaterOrEqual(t, got, exact)
		require.LessOrEqual(t, got, exact+exact/100)
	})
}

func TestLatenciesCoverEveryDuration(t *testing.T) {
	var l Latencies
	l.Add(-time.Second)
	l.Add(math.MaxInt64)
	require.Zero(t, l.Percentile(500))
	require.Equal(t, time.Duration(math.MaxInt64), l.Percentile(999))
}

func TestEmptyLatencyHistogramReportsZero(t *testing.T) {
	var l Latencies
	require.Zero(t, l.Mean())
	require.Zero(t, l.Percentile(999))
}
