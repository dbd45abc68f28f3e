package nodetest

import (
	"context"
	"crypto/sha256"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func (f *inboxFixture) lettersOf(consumer, key string) (list []DeadLetter) {
	for d, err := range f.Inbox().DeadLettersOf(f.t.Context(), consumer, key) {
		require.NoError(f.t, err)
		list = append(list, d)
	}
	return list
}

func succeeds(t *testing.T) func(Meta, error) {
	return func(_ Meta, err error) {
		t.Helper()
		require.NoError(t, err)
	}
}

// Each retry of a failing external handler takes a new lease, so only a stop lets an operator in.
func TestStopLetsOperatorResolveMessageThatKeepsFailing(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, x, c := t.Context(), f.Inbox(), f.Consumer("payments", externalMode...)
		require.ErrorIs(t, handleOnce(ctx, c, payment, returning(NotSent(errBankDown))).err, errBankDown)
		_, err := x.ResolveDead(ctx, f.nameOf(c), payment.Key, "refunded")
		require.ErrorIs(t, err, ErrRefused)

		succeeds(t)(x.Stop(ctx, f.nameOf(c), payment.Key, "always fails"))
		time.Sleep(2 * shortLease)
		held := handleOnce(ctx, c, payment, preceded(func() { t.Error("a stopped message ran") }, returning(nil)))
		require.ErrorIs(t, held.err, ErrStopped)
		require.ErrorIs(t, held.err, ErrInProgress)
		require.Positive(t, held.delay)

		r := f.record(c)
		require.Equal(t, []any{true, "always fails", MessageReleased}, []any{r.Stopped, r.StopReason, r.State})
		require.GreaterOrEqual(t, r.StopAge, shortLease)
		succeeds(t)(x.IfVersion(r.Version).ResolveDead(ctx, f.nameOf(c), payment.Key, "refunded"))
		require.ErrorIs(t, handleOnce(ctx, c, payment, returning(nil)).dead, ErrDead)
		require.False(t, f.record(c).Stopped)
	})
}

func TestStoppedMessageCannotBeRenewedButCanComplete(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("payments", WithLease(shortLease))
		g, _, err := c.Begin(t.Context(), payment)
		require.NoError(t, err)
		succeeds(t)(f.Inbox().Stop(t.Context(), f.nameOf(c), payment.Key, ""))
		err = g.Extend(t.Context())
		require.ErrorIs(t, err, ErrStopped)
		require.ErrorIs(t, err, ErrNotExtended)
		_, err = g.Complete(t.Context(), nil)
		require.NoError(t, err)
		require.False(t, f.record(c).Stopped)
	})
}

func TestStoppedMessagesWithoutRecordsAreListedAndCanBeUnstopped(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, x, c := t.Context(), f.Inbox(), f.Consumer("payments")
		succeeds(t)(x.Stop(ctx, f.nameOf(c), payment.Key, ""))
		succeeds(t)(x.Stop(ctx, f.nameOf(c), "zz", ""))
		succeeds(t)(x.Stop(ctx, "refunds", "a", ""))
		var keys []string
		for r, err := range x.Stopped(ctx, f.nameOf(c)) {
			require.NoError(t, err)
			require.Equal(t, MessageUnrecorded, r.State)
			keys = append(keys, r.Key)
		}
		require.Equal(t, []string{payment.Key, "zz"}, keys)
		_, err := c.Process(ctx, payment, nil)
		require.ErrorIs(t, err, ErrStopped)

		_, err = x.IfVersion("outdated").Unstop(ctx, f.nameOf(c), payment.Key)
		require.ErrorIs(t, err, ErrVersionChanged)
		succeeds(t)(x.IfVersion(f.record(c).Version).Unstop(ctx, f.nameOf(c), payment.Key))
		_, err = c.Process(ctx, payment, nil)
		require.NoError(t, err)
	})
}

func TestCorrectedBodyIsProcessedUnderTheOriginalKey(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, x, c := t.Context(), f.Inbox(), f.Consumer("payments")
		require.Error(t, handleOnce(ctx, c, payment, returning(GiveUp(errBankDown))).dead)
		rejected := f.lettersOf(f.nameOf(c), payment.Key)[0]
		corrected := Message{Key: payment.Key, Body: []byte("corrected")}
		require.ErrorIs(t, handleOnce(ctx, c, corrected, returning(nil)).dead, ErrConflict)

		fingerprint := sha256.Sum256(corrected.Body)
		succeeds(t)(x.IfVersion(rejected.Version).RetryCorrected(ctx, rejected, fingerprint[:]))
		require.True(t, handleOnce(ctx, c, corrected, returning(nil)).acked)

		left := f.lettersOf(f.nameOf(c), payment.Key)
		require.Len(t, left, 1)
		require.Equal(t, fingerprint[:], left[0].ReplacedBy)
		_, err := x.Retry(ctx, rejected)
		require.ErrorIs(t, err, ErrRefused)
		_, err = x.IfVersion(rejected.Version).Redrive(ctx, rejected, "new", "request")
		require.ErrorIs(t, err, ErrVersionChanged)
		_, err = x.IfVersion(rejected.Version).Discard(ctx, rejected)
		require.ErrorIs(t, err, ErrVersionChanged)
		succeeds(t)(x.IfVersion(left[0].Version).Discard(ctx, rejected))
	})
}

func TestEmptyVersionIsRejected(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		_, err := f.Inbox().IfVersion("").ResolveNotApplied(t.Context(), "payments", payment.Key)
		require.ErrorIs(t, err, ErrInvalid)
	})
}

// Two workers get consecutive versions of one account from a broker that does not order them.
func TestExternalWorkOnOneEntityDoesNotOverlap(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, c := t.Context(), f.Consumer("accounts", externalMode...)
		older, newer := Message{Key: "v1", Entity: "anna", Sequence: 1}, Message{Key: "v2", Entity: "anna", Sequence: 2}
		var downstream uint64
		send := func(m Message) Handler {
			return func(context.Context, *Work) ([]byte, error) { downstream = m.Sequence; return nil, nil }
		}
		overtake := func() { require.ErrorIs(t, handleOnce(ctx, c, newer, send(newer)).err, ErrInProgress) }
		require.True(t, handleOnce(ctx, c, older, preceded(overtake, send(older))).acked)
		require.True(t, handleOnce(ctx, c, newer, send(newer)).acked)
		require.Equal(t, newer.Sequence, downstream)
	})
}
