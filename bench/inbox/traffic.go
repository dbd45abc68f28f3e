package inbox

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/client"
)

const (
	// inFlight is the number of concurrent requests, as in the other benchmarks.
	inFlight = 256
	// stallTimeout bounds every wait for a response. It allows for a very large inbox.
	stallTimeout = 3 * time.Minute
	// expiryInterval is the time between two adjustments of the retention.
	expiryInterval = 100 * time.Millisecond
)

// send runs a load with inFlight workers, and fails at the first error.
func send(ctx context.Context, l harness.Load, request harness.Request) (harness.Outcome, error) {
	l.InFlight = inFlight
	return l.Run(ctx, stallTimeout, harness.ForAll(request))
}

// warmUp returns the unmeasured load that opens connections and fills caches.
func (b *benchmark) warmUp() harness.Load {
	return harness.Load{Duration: min(b.duration/4, 2*time.Second)}
}

// newMessages returns a request that sends a cluster one message after another.
func newMessages(c *cluster.Cluster) harness.Request {
	var sent atomic.Int64
	return func(ctx context.Context, _ int64) error {
		_, err := message(sent.Add(1)).process(ctx, c.KvonceClient())
		return err
	}
}

// processNext sends the loaded cluster its next new message.
func (c *loadedCluster) processNext(ctx context.Context) (client.Receipt, error) {
	return message(c.records+c.sent.Add(1)).process(ctx, c.KvonceClient())
}

// sendNew sends new messages while no old one expires.
func (c *loadedCluster) sendNew(ctx context.Context, l harness.Load) (harness.Outcome, error) {
	return send(ctx, l, func(ctx context.Context, _ int64) error {
		_, err := c.processNext(ctx)
		return err
	})
}

// processNew keeps the inbox in a steady state: one loaded message expires for each new message,
// regardless of throughput.
func (c *loadedCluster) processNew(ctx context.Context, l harness.Load) (done harness.Outcome, err error) {
	group, running := errgroup.WithContext(ctx)
	finished := make(chan struct{})
	group.Go(func() (err error) {
		defer close(finished)
		done, err = c.sendNew(running, l)
		return err
	})
	group.Go(func() error { return c.expireUntil(running, finished) })
	if err := group.Wait(); err != nil {
		return done, err
	}
	return done, c.setRetention(ctx, idleRetention)
}

// expiryTarget returns the oldest message that should still be retained. The newest 20% of the
// dataset never expires, so that even a small dataset has keys left to verify.
func (c *loadedCluster) expiryTarget() message { return message(min(c.sent.Load(), c.records*4/5)) }

// firstRetained returns a message that has not expired. No later message has expired either. The
// result includes a margin for the messages that expire between two adjustments of the retention,
// even if a request stalls.
func (c *loadedCluster) firstRetained() message {
	return c.expiryTarget() + message(uint64(stallTimeout.Milliseconds())/c.interval) + 1
}

func (c *loadedCluster) expireUntil(ctx context.Context, finished <-chan struct{}) error {
	tick := time.NewTicker(expiryInterval)
	defer tick.Stop()
	for {
		select {
		case <-finished:
			return nil
		case <-tick.C:
		}
		if err := c.expireBefore(ctx, c.expiryTarget()); err != nil {
			return err
		}
	}
}

// expireBefore shortens the retention so that the messages before m expire.
func (c *loadedCluster) expireBefore(ctx context.Context, m message) error {
	now := c.end() + uint64(time.Since(c.started).Milliseconds())
	return c.setRetention(ctx, time.Duration(now-c.since(m))*time.Millisecond)
}

// setRetention updates all consumers in parallel, because each update has to queue behind the
// requests of the running load.
func (c *loadedCluster) setRetention(ctx context.Context, retention time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	var group errgroup.Group
	for i := range consumers {
		group.Go(func() error {
			_, err := c.KvonceClient().Inbox().DeclareConsumer(ctx, consumerName(i), client.Spans{Retention: retention})
			return err
		})
	}
	return group.Wait()
}
