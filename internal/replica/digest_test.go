package replica_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport"
)

// Under load, followers always lag behind the leader's newest entry.
func TestDigestComparisonsCompleteUnderLoad(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for _, down := range []int{0, 1} {
		t.Run(fmt.Sprintf("%d down", down), func(t *testing.T) {
			memcluster.Run(t, 3, memcluster.Slowly, func(t *testing.T, c *memcluster.Cluster) {
				l := c.Leader()
				for _, m := range c.Others(l)[:down] {
					c.Crash(m)
				}
				var writers sync.WaitGroup
				defer writers.Wait()
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				for range 16 {
					writers.Go(func() {
						for ctx.Err() == nil {
							l.Do(transport.Caller{}, memcluster.Put("k", "v"))
							<-time.After(time.Millisecond)
						}
					})
				}
				for round := range 4 {
					began := time.Now()
					<-time.After(replica.AuditEvery * 3 / 2)
					require.True(t, l.LastDigestComparison().After(began), "round %d", round)
				}
				require.Zero(t, l.Stats().DigestAlarms)
			})
		})
	}
}
