package bench

import (
	"math/bits"
	"time"
)

const (
	// latencyBits sets the histogram's precision: a bucket's width is at most 1/2^latencyBits of
	// the durations in it.
	latencyBits    = 7
	latencyBuckets = (64 - latencyBits) << latencyBits
)

// Latencies is a fixed-size histogram of durations. The count, sum, minimum and maximum are exact.
type Latencies struct {
	buckets  [latencyBuckets]uint64
	Count    uint64
	sum      time.Duration
	Min, Max time.Duration
}

// Add records a duration. A negative one counts as 0.
func (l *Latencies) Add(d time.Duration) {
	d = max(d, 0)
	if l.Count == 0 || d < l.Min {
		l.Min = d
	}
	l.Max = max(l.Max, d)
	l.Count++
	l.sum += d
	l.buckets[latencyBucket(d)]++
}

// latencyBucket returns the index of the bucket for d. Each small duration has its own bucket. For
// larger durations, every power-of-two range is divided into the same number of buckets.
func latencyBucket(d time.Duration) int {
	scale := max(0, bits.Len64(uint64(d))-latencyBits-1)
	return scale<<latencyBits + int(d>>scale)
}

// bucketUpperBound returns the longest duration that falls into a bucket.
func bucketUpperBound(bucket int) time.Duration {
	scale := max(0, bucket>>latencyBits-1)
	return time.Duration(bucket-scale<<latencyBits+1)<<scale - 1
}

// Mean returns the average duration, or 0 if there is none.
func (l *Latencies) Mean() time.Duration {
	if l.Count == 0 {
		return 0
	}
	return l.sum / time.Duration(l.Count)
}

// Percentile returns the latency at the given rank, which is in thousandths. The latency is rounded
// up to its bucket's upper bound.
func (l *Latencies) Percentile(permille uint64) time.Duration {
	rank := (l.Count*permille + 999) / 1000
	for bucket, n := range l.buckets[:] {
		if rank <= n {
			return min(bucketUpperBound(bucket), l.Max)
		}
		rank -= n
	}
	return l.Max
}
