package health

import (
	"math"
	"slices"
	"time"
)

// trendParts is the number of consecutive periods that a trend compares.
const trendParts = 4

// trend measures the sustained growth of one value.
type trend struct{ samples []trendSample }

type trendSample struct {
	at    sampleTime
	value float64
}

// add records a value, and returns the growth per second within the window. It returns 0 until the
// samples cover a quarter of the window.
//
// It compares the lowest value of each period with that of the next, and takes the slowest growth.
// A burst, or a value that rises and falls like the size of the log, therefore does not count.
func (t *trend) add(now sampleTime, value uint64, window time.Duration) float64 {
	t.samples = append(slices.DeleteFunc(t.samples, func(s trendSample) bool {
		return s.at.restores != now.restores || now.clusterMs < s.at.clusterMs || now.since(s.at) > window
	}), trendSample{now, float64(value)})
	span, size := now.since(t.samples[0].at), len(t.samples)/trendParts
	if span < window/4 || size == 0 {
		return 0
	}
	growth, previous := math.Inf(1), math.Inf(-1)
	for period := range slices.Chunk(t.samples[len(t.samples)%trendParts:], size) {
		lowest := math.Inf(1)
		for _, s := range period {
			lowest = min(lowest, s.value)
		}
		growth, previous = min(growth, lowest-previous), lowest
	}
	return max(0, growth) / (span.Seconds() * float64(size) / float64(len(t.samples)-1))
}
