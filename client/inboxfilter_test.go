package client

import (
	"testing"
	"time"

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

// A node of version 0.3.0 ignores the filter and responds with every item.
func TestUnfilteredResponseToFilterIsAnError(t *testing.T) {
	f := newFakeCluster(t, 1)
	serveInboxReads(f, func(*kvoncev1.InboxRead) (*kvoncev1.InboxView, bool) {
		return &kvoncev1.InboxView{Messages: []*kvoncev1.MessageRecord{{}}, DeadLetters: []*kvoncev1.DeadLetter{{}}}, false
	})
	x := f.open().Inbox()
	var errs []error
	for _, err := range x.FindDeadLetters(testCtx(t), "payments", InboxFilter{KeyPrefix: "a"}) {
		errs = append(errs, err)
	}
	for _, err := range x.FindMessages(testCtx(t), "payments", MessageDead, InboxFilter{KeyPrefix: "a"}) {
		errs = append(errs, err)
	}
	require.Len(t, errs, 2)
	for _, err := range errs {
		require.ErrorContains(t, err, "does not support filters")
	}
	require.Len(t, all(t, x.FindDeadLetters(testCtx(t), "payments", InboxFilter{})), 1)
	require.Len(t, all(t, x.FindMessages(testCtx(t), "payments", MessageDead, InboxFilter{MinAge: time.Hour})), 1)
}
