package replica_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Both followers store the entry long before the leader does. Until the leader has the entry on
// disk, the write must not be visible to the writer or to a client that reads from a follower.
func TestG1WriteIsNotVisibleUntilOnLeadersDisk(t *testing.T) {
	const slow = 2 * time.Second
	Run(t, 3, func(m *Node) {
		if m.ID == "n1" {
			m.Slow = slow
		}
	}, func(t *testing.T, c *Cluster) {
		n1 := c.Nodes[0]
		// Retry, because a transfer fails whenever n1 is lagging, and n1 lags most of the time.
		require.Eventually(t, func() bool {
			l := c.Leader()
			if l != n1 {
				_ = l.TransferTo(t.Context(), n1.ID)
			}
			return l == n1
		}, time.Hour, time.Second)
		c.Settled(transport.Caller{}, Put("before", "v"))
		start := time.Now()
		latency := make(chan time.Duration, 1)
		go func() {
			require.Equal(t, kvoncev1.Code_OK, n1.Do(transport.Caller{}, Put("k", "v")).Code)
			latency <- time.Since(start)
		}()
		<-time.After(slow / 2)
		for _, m := range c.Nodes {
			_, found := m.View().Read([]byte("k"))
			require.False(t, found, m.ID)
		}
		require.GreaterOrEqual(t, <-latency, slow)
		for _, m := range c.Others(n1) {
			c.Applied(m, n1)
		}
	})
}
