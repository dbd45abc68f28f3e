//go:build linux

package fault

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client"
)

// burstTimeout is the timeout for the requests of a burst.
const burstTimeout = 15 * time.Second

// GrowLog appends the given number of MiB to the log, but grows the state by at most 1 MiB.
func GrowLog(ctx context.Context, e *Env, mib int) error {
	return Eventually(ctx, "write large values", func(ctx context.Context) error {
		_, err := putValues(ctx, e, mib, 1<<20)
		return err
	})
}

// Burst concurrently sends small transactions that each produce a 1 MB response, and returns how
// many succeeded. The cluster may reject some of the transactions, but it must survive.
func Burst(ctx context.Context, e *Env, requests int) (succeeded int64, err error) {
	var c *client.Client
	err = Eventually(ctx, "write a large value", func(ctx context.Context) (err error) {
		if _, err = putValues(ctx, e, 1, 1e6); err == nil {
			c, err = client.Open(ctx, e.Cluster.ClientOptions()...)
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, burstTimeout)
	defer cancel()
	defer func() { _ = c.Close(ctx) }() // If Close fails, the client's registration expires on its own.
	var wg sync.WaitGroup
	var count atomic.Int64
	for range requests {
		wg.Go(func() {
			txn := c.Unregistered().Txn().Then(client.OpIncrement("bursts", 1), client.OpGet("large"))
			if _, err := txn.Commit(ctx); err == nil {
				count.Add(1)
			}
		})
	}
	wg.Wait()
	return count.Load(), nil
}
