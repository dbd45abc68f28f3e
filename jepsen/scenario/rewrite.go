//go:build linux

package scenario

import (
	"context"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/fault"
)

const (
	garbageConsumer = "garbage"
	// Together, these results are larger than the rest of the archive.
	garbageResults     = 24
	garbageResultBytes = 512 << 10
)

// forceRewrite makes every member rewrite a sealed generation. The workloads alone may never cause
// that, because sealing and merging can keep their garbage below the tolerated share. Only the
// results expire here, so their generations cannot simply be dropped.
func (r *Run) forceRewrite(ctx context.Context) error {
	c, err := client.Open(ctx, client.WithEndpoints(r.Cluster.Endpoints()...), client.WithLogger(quiet))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }() // The session expires anyway.
	if err := storeLargeResults(ctx, c); err != nil {
		return err
	}
	// Sealing lags on a busy machine, and would omit the results that have already expired.
	if err := r.AwaitSealedBytes(ctx, garbageResults*garbageResultBytes); err != nil {
		return err
	}
	err = fault.Eventually(ctx, "shorten the result retention", func(ctx context.Context) error {
		periods := client.Spans{Retention: time.Hour, ResultRetention: time.Second}
		_, err := c.Inbox().DeclareConsumer(ctx, garbageConsumer, periods)
		return err
	})
	if err != nil {
		return err
	}
	return r.AwaitGenerations(ctx, fault.Rewritten)
}

func storeLargeResults(ctx context.Context, c *client.Client) error {
	incompressible := rand.NewChaCha8([32]byte{})
	for i := range garbageResults {
		message, result := client.Message{Key: strconv.Itoa(i)}, make([]byte, garbageResultBytes)
		_, _ = incompressible.Read(result) // never fails
		err := fault.Eventually(ctx, "store a large result", func(ctx context.Context) error {
			_, err := c.Consumer(garbageConsumer).Process(ctx, message, nil, client.RecordResult(result))
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
