package service_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func (u inboxUser) mustSend(text string) *kvoncev1.Response {
	out := u.send(text)
	require.Equal(u.t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
	return out
}

func TestConsumerAtItsShareIsToldHowToFreeIt(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		u := inboxUser{t, enableAuth(t, c), "chief"}
		u.mustSend(`unregistered {set_settings {settings {name: "inbox_dead_letters" value: 8} ` +
			`settings {name: "inbox_consumer_records" value: 1000}}}`)
		deliver := func(consumer string, content int) *kvoncev1.Response {
			return u.call(fmt.Sprintf(`consumer: %q message_key: "m" process {delivery {fingerprint: "%d"}}`, consumer, content))
		}
		for content := range 8 { // all but the first are conflicts
			require.Equal(t, kvoncev1.Code_OK, deliver("greedy", content).GetCode())
		}
		out := deliver("greedy", 8)
		require.Equal(t, []any{kvoncev1.Code_INBOX_FULL, kvoncev1.Outcome_NOT_APPLIED}, []any{out.Code, out.Outcome})
		require.Contains(t, out.GetMessage(), "this consumer's share of inbox_dead_letters is 7")
		require.EqualValues(t, 1, c.Nodes[0].Service.Stats().Deliveries.OverQuota)

		u.result(`consumer: "greedy" message_key: "m" discard {fingerprint: "1"}`)
		require.Equal(t, kvoncev1.Code_OK, deliver("greedy", 8).GetCode())
	})
}

func TestPermanentLockHolderIsReportedUntilItIsDeleted(t *testing.T) {
	const key = "job#00000000000000000001"
	Run(t, 1, WithOldLog(3, key), func(t *testing.T, c *Cluster) {
		u := inboxUser{t, enableAuth(t, c), "chief"}
		warnings := u.node.Service.Warnings()
		require.Len(t, warnings, 1)
		require.Equal(t, "unowned_lock_keys", warnings[0].Name)
		require.Contains(t, warnings[0].Message, key[len("job"):])
		require.NotContains(t, warnings[0].Message, "job")

		u.mustSend(`unregistered {delete {key: "` + key + `"}}`)
		require.Empty(t, u.node.Service.Warnings())
	})
}
