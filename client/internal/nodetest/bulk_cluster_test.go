package nodetest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func (f *inboxFixture) rejectAll(c *Consumer, keys ...string) {
	for _, key := range keys {
		require.Error(f.t, handleOnce(f.t.Context(), c, Message{Key: key}, returning(GiveUp(errBankDown))).dead)
	}
}

func TestBulkRetryLeavesMessageWhoseConflictWasRedriven(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, x, c := t.Context(), f.Inbox(), f.Consumer("payments")
		f.rejectAll(c, "m")
		rejected := f.lettersOf(f.nameOf(c), "m")[0]
		_, err := c.Process(ctx, Message{Key: "m", Body: []byte("other")}, nil)
		require.ErrorIs(t, err, ErrConflict)
		for _, d := range f.lettersOf(f.nameOf(c), "m") {
			if d.Reason != reasonRejected {
				_, err = x.Redrive(ctx, d, "m2", "r")
				require.NoError(t, err)
			}
		}
		s, err := x.RetryAll(ctx, f.nameOf(c), InboxFilter{}, BulkOptions{})
		require.NoError(t, err)
		require.Equal(t, BulkSummary{Skipped: map[BulkSkip]uint64{BulkNotRejected: 1, BulkRedriven: 1}}, s)
		_, err = x.Retry(ctx, rejected)
		require.ErrorContains(t, err, "another body of this key was redriven")
		_, err = x.Redrive(ctx, rejected, "m3", "r")
		require.NoError(t, err)
		require.True(t, handleOnce(ctx, c, Message{Key: "m3"}, returning(nil)).acked)
	})
}

func TestBulkResolveOverridesWorkersRejectionOnlyIfStopped(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, x, c := t.Context(), f.Inbox(), f.Consumer("payments", WithLease(shortLease))
		resolve := func() BulkSummary {
			s, err := x.ResolveKeysDead(ctx, f.nameOf(c), []MessageRef{{Key: payment.Key}}, "refunded", BulkOptions{})
			require.NoError(t, err)
			return s
		}
		f.rejectAll(c, payment.Key)
		require.EqualValues(t, 1, resolve().Skipped[BulkNotUncertain])
		succeeds(t)(x.Stop(ctx, f.nameOf(c), payment.Key, ""))
		time.Sleep(2 * shortLease)
		require.EqualValues(t, 1, resolve().Applied)
		require.False(t, f.record(c).Stopped)
		require.Equal(t, reasonResolved, f.lettersOf(f.nameOf(c), payment.Key)[0].Reason)
		require.EqualValues(t, 1, resolve().Skipped[BulkAlreadyDone])
	})
}

func TestIncidentCallsRequireTheOperatePermission(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx := t.Context()
		f.rejectAll(f.Consumer("payments"), "a", "b")
		f.enableAuthentication()
		defer testclient.DriverOf(f.Client).Stop()
		letter := f.lettersOf("payments", "a")[0]
		for _, grant := range []*kvoncev1.Grant{
			{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Beginning: true}, {Right: kvoncev1.Grant_OPERATE},
		} {
			f.changeAccess(&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{
				SetRole: &kvoncev1.Role{Name: "worker", Grants: []*kvoncev1.Grant{grant}}}})
			user := f.connect(WithToken(f.issueToken("worker", 0)))
			x := user.Inbox()
			_, stopErr := x.Stop(ctx, "payments", "c", "")
			_, verdictErr := x.IfVersion(letter.Version).Retry(ctx, letter)
			s, bulkErr := x.RetryAll(ctx, "payments", InboxFilter{}, BulkOptions{})
			require.NoError(t, user.Close(ctx))
			want, applied := ErrNotAllowed, 0
			if grant.Right == kvoncev1.Grant_OPERATE {
				want, applied = nil, 1
			}
			for _, err := range []error{stopErr, verdictErr, bulkErr} {
				require.ErrorIs(t, err, want)
			}
			require.EqualValues(t, applied, s.Applied)
		}
	})
}

func TestBulkRetryContinuesThroughLeaderChange(t *testing.T) {
	memcluster.Run(t, 3, nil, func(t *testing.T, cluster *memcluster.Cluster) {
		f := &inboxFixture{t: t, cluster: cluster}
		cluster.Leader()
		f.serve()
		defer f.stopServing()
		f.Client = f.connect()
		defer testclient.DriverOf(f.Client).Stop()
		const count = bulkWindow + 8
		f.set("page_keys", 5)
		for i := range count {
			f.rejectAll(f.Consumer("payments"), fmt.Sprint(i))
		}
		old, crashed := cluster.Leader(), false
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		s, err := f.Inbox().RetryAll(ctx, "payments", InboxFilter{}, BulkOptions{Report: func(BulkItem) {
			if !crashed {
				crashed = true
				cluster.Crash(old)
				f.stopServing()
				f.serve()
			}
		}})
		require.NoError(t, err)
		require.NotSame(t, old, cluster.Leader())
		require.Equal(t, BulkSummary{Applied: count, Skipped: map[BulkSkip]uint64{}}, s)
		for d, err := range f.Inbox().DeadLetters(ctx, "payments") {
			require.NoError(t, err)
			require.True(t, d.Retried, d.Key)
		}
	})
}
