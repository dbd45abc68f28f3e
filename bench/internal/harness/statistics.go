package harness

import (
	"math"
	"slices"
	"time"
)

// Median returns the median of at least one value.
func Median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// Latencies holds the durations of requests, in ascending order.
type Latencies []time.Duration

// Percentile returns the nearest-rank percentile, such as 0.99.
func (l Latencies) Percentile(part float64) time.Duration {
	if len(l) == 0 {
		return 0
	}
	rank := int(math.Ceil(part * float64(len(l))))
	return l[rank-1]
}

// Milliseconds converts a duration, and keeps the fraction.
func Milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
