package service_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// stallDisks delays each write of some nodes, and keeps the cluster busy until stop is called.
func stallDisks(t *testing.T, c *Cluster, writers int, stall time.Duration, nodes ...*Node) (stop func()) {
	for _, m := range nodes {
		m.Stall.Store(int64(stall))
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for i := range writers * len(c.Nodes) {
		wg.Go(func() {
			put := &kvoncev1.Command{Kind: &kvoncev1.Command_Put{Put: &kvoncev1.Put{Key: []byte("k")}}}
			for ctx.Err() == nil {
				time.Sleep(time.Duration(50+i) * time.Millisecond)
				c.Nodes[i%len(c.Nodes)].Do(transport.Caller{}, unregistered(put))
			}
		})
	}
	return func() {
		for _, m := range nodes {
			m.Stall.Store(0)
		}
		cancel()
		wg.Wait()
		time.Sleep(2 * stall)
	}
}

func TestLeaderWithSlowDiskWarnsAndHandsOver(t *testing.T) {
	for _, writers := range []int{1, 4} {
		withDisks(t, 3, func(t *testing.T, c *Cluster, d *disks) {
			l := c.Leader()
			term := l.Stats().Term
			defer stallDisks(t, c, writers, 2*time.Second, l)()
			time.Sleep(20 * time.Second)
			require.NotEqual(t, l.ID, c.Leader().ID)
			require.Equal(t, term+1, c.Leader().Stats().Term)
			require.Contains(t, warningsByName(d.nodes[l.ID].Service), "disk_slow")
			l.Stall.Store(0)
			time.Sleep(20 * time.Second)
			require.Empty(t, warningsByName(d.nodes[l.ID].Service))
		})
	}
}

func TestLeaderStaysWhenAllDisksAreSlow(t *testing.T) {
	const verySlow = 800 * time.Millisecond
	raised := replica.DefaultTuning() // as the manual advises
	raised.LeaderLeaseTimeout, raised.HeartbeatTimeout, raised.ElectionTimeout = 10*verySlow, 10*verySlow, 10*verySlow
	for stall, tuning := range map[time.Duration]replica.Tuning{250 * time.Millisecond: replica.DefaultTuning(), verySlow: raised} {
		withTunedDisks(t, 3, func(m *Node) { m.Tuning = tuning }, func(t *testing.T, c *Cluster, d *disks) {
			l := c.Leader()
			term := l.Stats().Term
			defer stallDisks(t, c, 1, stall, c.Nodes...)()
			time.Sleep(time.Minute)
			require.Equal(t, term, c.Leader().Stats().Term)
			require.Contains(t, warningsByName(d.nodes[l.ID].Service), "disk_slow")
		})
	}
}

func TestTransferFromSlowDiskDoesNotBlameFollowers(t *testing.T) {
	withDisks(t, 3, func(t *testing.T, c *Cluster, _ *disks) {
		l := c.Leader()
		defer stallDisks(t, c, 1, 2*time.Second, l)()
		time.Sleep(200 * time.Millisecond)
		require.NoError(t, l.TransferTo(t.Context(), c.Others(l)[0].ID))
	})
}
