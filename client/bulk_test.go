package client

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// bulkCluster is a fake cluster that serves pages of dead letters and responds to verdicts.
type bulkCluster struct {
	*fakeCluster
	// page returns the dead letters after a key, the cluster time, and whether more follow.
	page func(after string) ([]*kvoncev1.DeadLetter, uint64, bool)
	// codes holds the result of the verdict for a key; the default is OK.
	codes map[string]kvoncev1.Code
	// hold, if set, delays the responses to verdicts until it is closed.
	hold chan struct{}
}

func newBulkCluster(t *testing.T, letters ...*kvoncev1.DeadLetter) *bulkCluster {
	b := &bulkCluster{fakeCluster: newFakeCluster(t, 1)}
	b.page = func(string) ([]*kvoncev1.DeadLetter, uint64, bool) { return letters, 1000, false }
	b.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
		out := &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED}
		if list := r.GetRead().GetInbox().GetDeadLetters(); list != nil {
			page, now, more := b.page(string(list.GetAfterMessageKey()))
			view := &kvoncev1.InboxView{DeadLetters: page, Filtered: true}
			out.ClusterTimeMs, out.Result = now, &kvoncev1.Response_Read{Read: &kvoncev1.ReadResult{Inbox: view, More: more}}
			return fake.Action{Response: out}
		}
		call := r.GetWrite().GetCommand().GetInbox()
		if call == nil {
			return fake.Serve
		}
		out.Index, out.Result = 1, &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{Succeeded: true}}
		if out.Code = cmp.Or(b.codes[string(call.GetMessageKey())], out.Code); out.Code != kvoncev1.Code_OK {
			out.Outcome = kvoncev1.Outcome_NOT_APPLIED
		}
		return fake.Action{Response: out, Until: b.hold}
	})
	return b
}

// verdicts returns the version that each key's verdict required.
func (b *bulkCluster) verdicts() map[string]string {
	versions := map[string]string{}
	for _, seen := range b.Requests(fake.IsWrite) {
		call := seen.Request.GetWrite().GetCommand().GetInbox()
		versions[string(call.GetMessageKey())] = call.GetIfVersion().GetVersion()
	}
	return versions
}

func rejectedLetter(key string) *kvoncev1.DeadLetter {
	return &kvoncev1.DeadLetter{MessageKey: []byte(key), Reason: kvoncev1.DeadLetter_REJECTED, Version: "v-" + key}
}

func rejectedLetters(n int) (list []*kvoncev1.DeadLetter) {
	for i := range n {
		list = append(list, rejectedLetter(fmt.Sprintf("%03d", i)))
	}
	return list
}

func TestBulkVerdictsAreConditionalAndReportSkips(t *testing.T) {
	letters := rejectedLetters(9)
	letters[1].Retried = true
	letters[2].RedrivenAs = []byte("new")
	letters[3].ReplacedBy = []byte{1}
	letters[4].Reason, letters[4].NeverSent = kvoncev1.DeadLetter_RESOLVED, true
	b := newBulkCluster(t, letters...)
	b.codes = map[string]kvoncev1.Code{"005": kvoncev1.Code_VERSION_CHANGED, "006": kvoncev1.Code_MESSAGE_NOT_FOUND, "007": kvoncev1.Code_KEY_TAKEN}
	x := b.open().Inbox()
	var skips []BulkSkip
	o := BulkOptions{DryRun: true, Report: func(item BulkItem) { skips = append(skips, item.Skipped) }}

	s, err := x.DiscardAll(testCtx(t), "payments", InboxFilter{}, o)
	require.NoError(t, err)
	require.Equal(t, BulkSummary{Applied: 6,
		Skipped: map[BulkSkip]uint64{BulkRetried: 1, BulkRedriven: 1, BulkReplaced: 1}}, s)
	skips = nil
	_, err = x.RetryAll(testCtx(t), "payments", InboxFilter{Reason: "resolved"}, o)
	require.NoError(t, err)
	require.Empty(t, skips[4], "naming the reason includes what an operator rejected")
	require.Empty(t, b.verdicts())

	skips, o.DryRun = nil, false
	s, err = x.RetryAll(testCtx(t), "payments", InboxFilter{}, o)
	require.NoError(t, err)
	require.Equal(t, []BulkSkip{"", BulkAlreadyDone, BulkRedriven, BulkReplaced, BulkNotRejected, BulkChanged, BulkNotFound, BulkRefused, ""}, skips)
	require.EqualValues(t, 2, s.Applied)
	require.Equal(t, map[string]string{"000": "v-000", "005": "v-005", "006": "v-006", "007": "v-007", "008": "v-008"}, b.verdicts())
}

func TestBulkOperationLeavesLettersThatArriveLater(t *testing.T) {
	b := newBulkCluster(t)
	b.page = func(after string) ([]*kvoncev1.DeadLetter, uint64, bool) {
		n, _ := strconv.Atoi(after)
		d := rejectedLetter(strconv.Itoa(n + 1))
		d.FirstMs = []uint64{1000, 900, 1001, 1200}[n]
		return []*kvoncev1.DeadLetter{d}, 1000 + 100*uint64(n), n < 3
	}
	s, err := b.open().Inbox().DiscardAll(testCtx(t), "payments", InboxFilter{}, BulkOptions{})
	require.NoError(t, err)
	require.Equal(t, map[BulkSkip]uint64{BulkNew: 2}, s.Skipped)
	require.Equal(t, map[string]string{"1": "v-1", "2": "v-2"}, b.verdicts())
}

func TestCancelledBulkOperationCountsItsBoundedCallsInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBulkCluster(t, rejectedLetters(3*bulkWindow)...)
		b.hold = make(chan struct{})
		x := b.open().Inbox()
		ctx, cancel := context.WithCancel(t.Context())
		var s BulkSummary
		done := make(chan error)
		go func() {
			var err error
			s, err = x.RetryAll(ctx, "payments", InboxFilter{}, BulkOptions{})
			done <- err
		}()
		synctest.Wait()
		require.Len(t, b.verdicts(), bulkWindow)
		cancel()
		synctest.Wait()
		close(b.hold)
		require.ErrorIs(t, <-done, context.Canceled)
		require.Equal(t, BulkSummary{Applied: bulkWindow, Skipped: map[BulkSkip]uint64{}}, s)
		require.Len(t, b.verdicts(), bulkWindow)
	})
}

func TestBulkOperationEndsAtFullQuota(t *testing.T) {
	b := newBulkCluster(t, rejectedLetters(3*bulkWindow)...)
	b.codes = map[string]kvoncev1.Code{"000": kvoncev1.Code_INBOX_FULL}
	s, err := b.open().Inbox().RetryAll(testCtx(t), "payments", InboxFilter{}, BulkOptions{})
	require.ErrorIs(t, err, ErrInboxFull)
	require.Equal(t, BulkSummary{Applied: bulkWindow - 1, Failed: 1, Skipped: map[BulkSkip]uint64{}}, s)
}

func TestNamedVerdictNeverDropsItsCondition(t *testing.T) {
	b := newBulkCluster(t, rejectedLetter("a"))
	x := b.open().Inbox()
	s, err := x.DiscardKeys(testCtx(t), "payments", []MessageRef{{Key: "a", Version: "other"}}, BulkOptions{})
	require.NoError(t, err)
	require.Equal(t, BulkSummary{Skipped: map[BulkSkip]uint64{BulkChanged: 1}}, s)
	_, err = x.DiscardKeys(testCtx(t), "payments", []MessageRef{{Key: "a"}, {Key: ""}}, BulkOptions{})
	require.ErrorIs(t, err, ErrInvalid)
	require.Empty(t, b.verdicts())
}

func TestKeyListDiscardsProtectiveLettersButKeepsOperatorsRejections(t *testing.T) {
	d, keys := rejectedLetter("a"), []MessageRef{{Key: "a", Version: "v-a"}}
	d.Reason, d.NeverSent = kvoncev1.DeadLetter_RESOLVED, true
	s, err := newBulkCluster(t, d).open().Inbox().RetryKeys(testCtx(t), "payments", keys, BulkOptions{})
	require.NoError(t, err)
	require.Equal(t, BulkSummary{Skipped: map[BulkSkip]uint64{BulkNotRejected: 1}}, s)

	d = rejectedLetter("a")
	d.ReplacedBy = []byte{1}
	s, err = newBulkCluster(t, d).open().Inbox().DiscardKeys(testCtx(t), "payments", keys, BulkOptions{})
	require.NoError(t, err)
	require.EqualValues(t, 1, s.Applied)
}

func TestBulkReportsAPageWithoutMatches(t *testing.T) {
	pages := 0
	o := BulkOptions{OnPage: func() { pages++ }}
	_, err := newBulkCluster(t).open().Inbox().RetryAll(testCtx(t), "payments", InboxFilter{ErrorText: "rare"}, o)
	require.NoError(t, err)
	require.Equal(t, 1, pages)
}
