package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestFilteredListingContinuesAfterEmptyPage(t *testing.T) {
	f := newFakeCluster(t, 1)
	serveInboxReads(f, func(q *kvoncev1.InboxRead) (*kvoncev1.InboxView, bool) {
		switch after := string(q.GetDeadLetters().GetAfterMessageKey()) + string(q.GetMessages().GetAfterMessageKey()); after {
		case "":
			return &kvoncev1.InboxView{Filtered: true, Next: &kvoncev1.InboxCursor{MessageKey: []byte("k")}}, true
		case "k":
			return &kvoncev1.InboxView{Filtered: true, Messages: []*kvoncev1.MessageRecord{{MessageKey: []byte("m")}},
				DeadLetters: []*kvoncev1.DeadLetter{{MessageKey: []byte("m")}}, Next: &kvoncev1.InboxCursor{MessageKey: []byte("p")}}, true
		default:
			require.Equal(t, "p", after)
			return &kvoncev1.InboxView{Filtered: true}, false
		}
	})
	x, filter := f.open().Inbox(), InboxFilter{ErrorText: "timeout"}
	require.Len(t, all(t, x.FindDeadLetters(testCtx(t), "payments", filter)), 1)
	require.Len(t, all(t, x.FindMessages(testCtx(t), "payments", MessageDead, filter, Limit(2))), 1)
}
