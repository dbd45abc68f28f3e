package service_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// When there is no leader, a node responds with NOT_READY instead of NOT_LEADER.
func TestRejectionReportsThatClusterHasNoLeader(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		m := c.Others(c.Leader())[0]
		c.WaitRecords()
		require.Equal(t, kvoncev1.Code_NOT_LEADER, m.Do(transport.Caller{}, Put("k", "v")).Code)
		c.Isolate(m)
		require.Eventually(t, func() bool { return m.Service.Describe().Leader == nil }, time.Minute, time.Millisecond)
		for _, r := range []*kvoncev1.Request{Put("k", "v"), Get("k")} {
			out := m.Do(transport.Caller{}, r)
			require.Equal(t, []any{kvoncev1.Code_NOT_READY, kvoncev1.Outcome_REFUSED}, []any{out.Code, out.Outcome})
			require.Contains(t, out.Message, "the cluster has no leader")
		}
	})
}

func TestRedriveRequiresDifferentMessageKey(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		out := c.Leader().Do(transport.Caller{}, inboxRequest("payments", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Redrive{
			Redrive: &kvoncev1.Redrive{NewMessageKey: []byte("m"), RedriveKey: "r"}}}))
		require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, out.Code)
		require.Contains(t, out.Message, "new_message_key must differ from the dead letter")
	})
}

func TestInvalidClientTTLErrorShowsValidRange(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		request, _ := RegisterRequest("a", 1)
		out := c.Leader().Do(transport.Caller{}, request)
		require.Equal(t, kvoncev1.Code_INVALID, out.Code)
		require.Contains(t, out.Message, "the TTL of a client, session or lock must be 1000 to 86400000 ms")
	})
}
