package dedup

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"slices"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

var (
	// batchedInFlight lists the numbers of messages in flight with which batches are measured.
	batchedInFlight = []int{256, 1000}
	// concurrentBatches lists the numbers of requests among which those messages can be divided.
	concurrentBatches = []int{1, 2, 4, 8}
)

// batching is a division of the messages in flight into requests, and its figures by round.
type batching struct {
	requests, size int
	rate, tail     table.Series // messages/s, and p99 in ms
}

func (b *batching) measure(ctx context.Context, m *messages, d time.Duration) error {
	send := m.Processor.(workload.Batcher).ProcessBatch
	done, err := m.runWith(ctx, harness.Load{InFlight: b.requests, Duration: d}, send, b.size)
	if err != nil {
		return err
	}
	rate, tail := done.Rate()*float64(b.size), harness.Milliseconds(done.Latencies.Percentile(0.99))
	b.rate, b.tail = append(b.rate, rate), append(b.tail, tail)
	log.Printf("  %.0f messages/s with %d × %d, p99 %.1f ms", rate, b.requests, b.size, tail)
	return nil
}

// fastestBatchings tries each division for a total of d per number in flight. It tries them in both
// orders, because a system slows down as it fills.
func (m *messages) fastestBatchings(ctx context.Context, d time.Duration) (fastest []*batching, err error) {
	for _, inFlight := range batchedInFlight {
		var tries []*batching
		for _, requests := range concurrentBatches {
			b := &batching{requests: requests, size: inFlight / requests}
			tries = slices.Insert(tries, len(tries)/2, b, b)
		}
		for _, b := range tries {
			if err := b.measure(ctx, m, d/time.Duration(len(tries))); err != nil {
				return nil, err
			}
		}
		best := slices.MaxFunc(tries, func(a, b *batching) int {
			return cmp.Compare(a.rate.Median(), b.rate.Median())
		})
		fastest = append(fastest, &batching{requests: best.requests, size: best.size})
	}
	return fastest, nil
}

// batchTable has no rows if batches were not measured.
func batchTable(results []*result) *table.Table {
	t := table.New("System", "In flight", "Requests × messages", "Messages/s", ratioTitle, tailTitle, tailRatioTitle)
	for i, ours := range results[0].batches {
		for _, r := range results {
			if len(r.batches) == 0 {
				continue
			}
			b := r.batches[i]
			division := []string{r.name, strconv.Itoa(b.requests * b.size), fmt.Sprintf("%d × %d", b.requests, b.size)}
			t.Add(slices.Concat(division, compare(ours.rate, b.rate), compare(ours.tail, b.tail))...)
		}
	}
	return t
}
