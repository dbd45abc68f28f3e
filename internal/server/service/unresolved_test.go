package service_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Messages that need an operator's decision are listed until they are resolved or redriven,
// regardless of their consumer's name.
func TestMessagesThatNeedAnOperatorAreListed(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		do := func(consumer string, call *kvoncev1.InboxCall) *kvoncev1.InboxResult {
			out := l.Do(transport.Caller{}, inboxRequest(consumer, call))
			require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
			return out.GetCommand().GetInbox()
		}
		fail := func(consumer string, external bool, reason string) {
			granted := do(consumer, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{
				Begin: &kvoncev1.Begin{Owner: []byte("worker of a test"), LeaseMs: 1000, External: external}}})
			do(consumer, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Abandon{
				Abandon: &kvoncev1.Abandon{Fence: granted.GetFence(), GiveUp: !external, Reason: reason}}})
		}
		require.Empty(t, l.Service.Waiting(t.Context(), 9))
		fail("a", false, "no such account")
		fail("b", false, "")
		fail("..", true, "")
		uncertain := service.Waiting{Consumer: "..", Message: "m"}
		first := service.Waiting{Consumer: "a", Message: "m", Reason: "no such account"}
		second := service.Waiting{Consumer: "b", Message: "m", Reason: "rejected"}
		require.Equal(t, []service.Waiting{uncertain, first, second}, l.Service.Waiting(t.Context(), 9))
		require.Equal(t, []service.Waiting{uncertain, first}, l.Service.Waiting(t.Context(), 2))
		time.Sleep(time.Minute) // let the lease expire, in simulated time
		do("..", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Resolve{Resolve: &kvoncev1.Resolve{Verdict: kvoncev1.Resolve_WAS_NOT_APPLIED}}})
		do("a", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Redrive{Redrive: &kvoncev1.Redrive{NewMessageKey: []byte("again"), RedriveKey: "r"}}})
		require.Equal(t, []service.Waiting{second}, l.Service.Waiting(t.Context(), 9))

		enableAuth(t, c)
		mustCall(t, l, "chief", changes(user("monitor", grant(kvoncev1.Grant_MONITOR, 0, ""))...))
		require.Len(t, l.Service.Waiting(transport.WithCredentials(t.Context(), bearer("operator")), 9), 1)
		require.Empty(t, l.Service.Waiting(transport.WithCredentials(t.Context(), bearer("monitor")), 9))
	})
}
