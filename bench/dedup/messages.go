package dedup

import (
	"context"
	"log"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// lateRedeliveries is the number of old messages that are delivered again after a load.
const lateRedeliveries = 1000

// messages delivers numbered messages to one system, and checks every verdict.
type messages struct {
	workload.Processor
	sent atomic.Int64 // the number of distinct messages
}

// run delivers one message per request.
func (m *messages) run(ctx context.Context, l harness.Load) (harness.Outcome, error) {
	return m.runWith(ctx, l, workload.Singly(m.Process), 1)
}

// runWith delivers size messages per request, as fast as the load allows. Unlike other loads, it
// stops at the first error, because a retry could turn a wrong verdict into a right one.
func (m *messages) runWith(ctx context.Context, l harness.Load, send workload.Sender, size int) (harness.Outcome, error) {
	return l.RunTimed(ctx, func(int) harness.Request {
		stream := workload.Stream{Distinct: &m.sent}
		return func(ctx context.Context, _ int64) error { return send.Deliver(ctx, stream.Next(size)...) }
	})
}

// fill delivers messages until the system has stored the given number.
func (m *messages) fill(ctx context.Context, records int64) error {
	for m.sent.Load() < records {
		missing := (records - m.sent.Load()) * workload.RedeliveryEvery / (workload.RedeliveryEvery - 1)
		if _, err := m.run(ctx, harness.Load{InFlight: 1024, Duration: 20 * time.Second, Limit: missing + 1}); err != nil {
			return err
		}
		log.Printf("  %d of %d records stored", min(m.sent.Load(), records), records)
	}
	return nil
}

func (m *messages) redeliverOld(ctx context.Context, count int) error {
	return workload.RedeliverOld(ctx, m, m.sent.Load(), count)
}
