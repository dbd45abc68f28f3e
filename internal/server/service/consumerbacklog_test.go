package service_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The alert for stuck messages must fire even if the only worker has crashed and there are no other
// writes.
func TestPendingTimeGrowsOnAnIdleCluster(t *testing.T) {
	memcluster.Run(t, 1, nil, func(t *testing.T, c *memcluster.Cluster) {
		leader := c.Leader()
		begin := &kvoncev1.Begin{Owner: []byte("worker of a test"), LeaseMs: 1000, External: true, SpanMs: 86_400_000}
		out := leader.Do(transport.Caller{}, inboxRequest("payments", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{Begin: begin}}))
		require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
		time.Sleep(3 * time.Minute) // in simulated time
		backlogs := leader.Service.ConsumerStats(t.Context()).Backlogs
		require.Len(t, backlogs, 1)
		require.Greater(t, backlogs[0].LongestPending, time.Minute)
	})
}
