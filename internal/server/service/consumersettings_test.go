package service_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func setConsumerRequest(s *kvoncev1.Spans) *kvoncev1.Request {
	return unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: &kvoncev1.InboxCall{Consumer: []byte("mail"),
		Kind: &kvoncev1.InboxCall_SetConsumer{SetConsumer: &kvoncev1.SetConsumer{Spans: s}}}}})
}

func TestOmittedRedeliveryHorizonIsEnforced(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		caller := Register(t, l, "worker", 0).Caller
		short := setConsumerRequest(&kvoncev1.Spans{RetentionMs: 720})
		write := Increment(1, "")
		write.GetWrite().Command = short.GetUnregistered()
		mustCall(t, l, "", setConsumerRequest(&kvoncev1.Spans{RetentionMs: 9000, RedeliveryHorizonMs: 5000}))
		mustCall(t, l, "", setConsumerRequest(&kvoncev1.Spans{RetentionMs: 8000}))
		require.Equal(t, kvoncev1.Code_RETENTION_TOO_SHORT, l.Do(transport.Caller{}, short).GetCode())
		require.Equal(t, kvoncev1.Code_RETENTION_TOO_SHORT, l.Do(caller, write).GetCode())
		mustCall(t, l, "", setConsumerRequest(nil))
		mustCall(t, l, "", short)
	})
}

func TestConsumerChangesAreAuthorizedAndAudited(t *testing.T) {
	withAuditLog(t, false, func(t *testing.T, c *Cluster, newEvents func() []string) {
		l := enableAuth(t, c)
		newEvents()
		l.Do(transport.Caller{Credentials: bearer("writer")}, setConsumerRequest(&kvoncev1.Spans{RetentionMs: 9000, RedeliveryHorizonMs: 5000}))
		l.Do(transport.Caller{Credentials: bearer("reader")}, setConsumerRequest(nil))
		l.Do(transport.Caller{Credentials: bearer("operator")}, setConsumerRequest(nil))
		require.Equal(t, []string{
			"writer||inbox consumer|mail retention_ms=9000 redelivery_horizon_ms=5000|APPLIED|OK|CHANGED",
			"reader||inbox consumer|mail default|REFUSED|NOT_ALLOWED|",
			"operator||inbox consumer|mail default|APPLIED|OK|CHANGED",
		}, newEvents())
	})
}
