package service_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/health"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestStopIsAuthorizedAuditedAndReported(t *testing.T) {
	t.Parallel()
	withAuditLog(t, false, func(t *testing.T, c *Cluster, newEvents func() []string) {
		l := enableAuth(t, c)
		newEvents()
		warns := func() bool {
			return slices.ContainsFunc(l.Service.Warnings(), func(w health.Warning) bool { return w.Name == "messages_stopped" })
		}
		stop, unstop := &kvoncev1.InboxCall_Stop{Stop: &kvoncev1.Stop{}}, &kvoncev1.InboxCall_Unstop{Unstop: &kvoncev1.Unstop{}}
		conditional := &kvoncev1.InboxCall{Kind: unstop}
		require.True(t, conditional.RequireVersion("v"))
		for _, x := range []struct {
			call    *kvoncev1.InboxCall
			event   string
			outcome string
			stopped bool
		}{
			{&kvoncev1.InboxCall{Kind: stop}, "inbox stop|mail m", "APPLIED|OK|CHANGED", true},
			{conditional, "inbox unstop|mail m", "NOT_APPLIED|VERSION_CHANGED|", true},
			{&kvoncev1.InboxCall{Kind: unstop}, "inbox unstop|mail m", "APPLIED|OK|CHANGED", false},
			{&kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_RetryCorrected{RetryCorrected: &kvoncev1.RetryCorrected{
				NewFingerprint: []byte{0x2c}}}}, "inbox retry|mail m new_fingerprint=2c", "NOT_APPLIED|MESSAGE_NOT_FOUND|", false},
		} {
			for _, user := range []string{"writer", "operator"} {
				c.Others(l)[0].Service.Call(contextAs(t, user), inboxRequest("mail", x.call))
			}
			require.Equal(t, []string{"writer|10.0.0.7:999|" + x.event + "|REFUSED|NOT_ALLOWED|",
				"operator|10.0.0.7:999|" + x.event + "|" + x.outcome}, newEvents())
			require.Equal(t, x.stopped, warns())
		}
	})
}
