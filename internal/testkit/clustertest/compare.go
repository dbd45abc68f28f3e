package clustertest

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	inFlight = 256
	// callsPerTurn is how many calls one Way makes before Compare switches to the next.
	callsPerTurn = 5000
)

// Way is one variant of an operation in a throughput comparison.
type Way struct {
	Name string
	// Call is called once for each i from 1 to b.N, with 256 calls in flight.
	Call func(i int64) error
}

// Compare makes b.N calls with each Way. For each Way, it reports the calls per second and the
// throughput relative to the first Way. Compare switches to the next Way every 5,000 calls, so that
// changes in machine load affect all of them equally.
func Compare(b *testing.B, ways ...Way) {
	spent := make([]time.Duration, len(ways))
	b.ResetTimer()
	for done := int64(0); done < int64(b.N); done += callsPerTurn {
		for i, w := range ways {
			start := time.Now()
			callConcurrently(b, done, min(done+callsPerTurn, int64(b.N)), w.Call)
			spent[i] += time.Since(start)
		}
	}
	for i, w := range ways {
		b.ReportMetric(float64(b.N)/spent[i].Seconds(), w.Name+"/s")
		if i > 0 {
			b.ReportMetric(spent[0].Seconds()/spent[i].Seconds(), w.Name+"/"+ways[0].Name)
		}
	}
}

// callConcurrently runs call(i) for each i from after+1 to last. The number of goroutines is
// inFlight.
func callConcurrently(b *testing.B, after, last int64, call func(i int64) error) {
	var started atomic.Int64
	started.Store(after)
	var wg sync.WaitGroup
	for range inFlight {
		wg.Go(func() {
			for i := started.Add(1); i <= last; i = started.Add(1) {
				if err := call(i); err != nil {
					b.Error(err)
				}
			}
		})
	}
	wg.Wait()
}
