package bench

import (
	"math"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// significantDigits keeps the error of a percentile below 1%.
const significantDigits = 2

// Latencies summarizes durations in a fixed amount of memory. The count, mean, minimum and maximum
// are exact. The zero value is empty.
type Latencies struct {
	histogram *hdrhistogram.Histogram // nil while Count is 0
	Count     uint64
	sum       time.Duration
	Min, Max  time.Duration
}

// Add records a duration. A negative one counts as 0.
func (l *Latencies) Add(d time.Duration) {
	d = max(d, 0)
	if l.Count == 0 {
		l.histogram = hdrhistogram.New(1, math.MaxInt64, significantDigits)
		l.Min = d
	}
	l.Min = min(l.Min, d)
	l.Max = max(l.Max, d)
	l.Count++
	l.sum += d
	_ = l.histogram.RecordValue(int64(d)) // Its range includes every duration.
}

// Mean returns the average duration, or 0 if there is none.
func (l *Latencies) Mean() time.Duration {
	if l.Count == 0 {
		return 0
	}
	return l.sum / time.Duration(l.Count)
}

// Percentile returns the latency at the given rank, which is in thousandths, or 0 if there is none.
// The result is never below the exact value.
func (l *Latencies) Percentile(permille uint64) time.Duration {
	if l.Count == 0 {
		return 0
	}
	// The library would round to the nearest rank, which can hide the slowest request of a short
	// run.
	rank := (l.Count*permille + 999) / 1000
	upperBound := l.histogram.ValueAtPercentile(100 * float64(rank) / float64(l.Count))
	return min(time.Duration(upperBound), l.Max)
}
