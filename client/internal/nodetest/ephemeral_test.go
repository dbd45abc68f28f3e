package nodetest

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

const ownerTTL = 5 * time.Second

func (f *inboxFixture) putEphemeral(c *Client, key string) (lifetime context.Context) {
	r, err := c.Put(f.t.Context(), key, []byte("here"), Ephemeral())
	require.NoError(f.t, err)
	require.NoError(f.t, r.Lifetime.Err())
	return r.Lifetime
}

func (f *inboxFixture) awaitAbsent(key string) {
	require.Eventually(f.t, func() bool { return f.value(key) == "" }, time.Minute, 100*time.Millisecond)
}

func TestEphemeralKeyLastsUntilClose(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c := f.another(WithTTL(ownerTTL))
		lifetime := f.putEphemeral(c, "k")
		for key, succeeds := range map[string]bool{"absent": true, "k": false} {
			r, err := c.Txn().If(Absent(key)).Then(OpPut("k2", []byte("x"), Ephemeral())).Commit(t.Context())
			require.NoError(t, err)
			require.Equal(t, succeeds, r.Lifetime != nil)
		}
		<-time.After(3 * ownerTTL)
		require.NoError(t, lifetime.Err())
		require.Equal(t, "herex", f.value("k")+f.value("k2"))

		require.NoError(t, c.Close(t.Context()))
		require.Empty(t, f.value("k")+f.value("k2"))
		require.ErrorIs(t, context.Cause(lifetime), ErrEphemeralLost)
	})
}

func TestEphemeralKeyReportedAsLostIsDeletedAfterOutage(t *testing.T) {
	t.Parallel()
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink(WithTTL(ownerTTL * 4))
		lifetime, id := f.putEphemeral(c, "abandoned"), c.ClientID()
		f.putEphemeral(c, "renewed")
		link.Cut()
		receiveSoon(t, lifetime.Done())
		require.ErrorIs(t, context.Cause(lifetime), ErrEphemeralLost)
		link.Heal()

		renewed := f.putEphemeral(c, "renewed")
		require.NotEqual(t, id, c.ClientID())
		require.Equal(t, "here", f.value("abandoned"), "the old registration survived the outage")
		f.awaitAbsent("abandoned")
		require.Equal(t, "here", f.value("renewed"))
		require.NoError(t, renewed.Err())
	})
}

func TestEphemeralKeyBelongsToTheRegistrationThatWroteIt(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		c, link := f.overFaultyLink(WithTTL(ownerTTL), WithEagerRegistration())
		expired := c.ClientID()
		link.Cut()
		time.AfterFunc(2*ownerTTL, link.Heal)
		lifetime := f.putEphemeral(c, "k")
		require.NotEqual(t, expired, c.ClientID())
		<-time.After(2 * ownerTTL)
		require.NoError(t, lifetime.Err())

		link.LoseResponses()
		_, err := c.Put(within(t, 100*time.Millisecond), "late", nil, Ephemeral())
		var unknown *UnknownError
		require.ErrorAs(t, err, &unknown)
		link.Heal()
		r, err := unknown.Wait(t.Context())
		require.NoError(t, err)
		require.Same(t, lifetime, r.Lifetime)
	})
}

func TestEphemeralRejectsUnsupportedCombinations(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, journaled := t.Context(), f.another(WithJournal(filepath.Join(t.TempDir(), "journal")))
		requireInvalid := func(err error, reason string) {
			require.ErrorIs(t, err, ErrInvalid)
			require.ErrorContains(t, err, reason)
		}
		_, err := f.Put(ctx, "k", nil, Ephemeral(), TTL(time.Minute))
		requireInvalid(err, "cannot have a TTL")
		_, err = journaled.Put(ctx, "k", nil, Ephemeral())
		requireInvalid(err, "journal")
		_, err = journaled.Labeled("l").Txn().Else(OpPut("k", nil, Ephemeral())).Commit(ctx)
		requireInvalid(err, "journal")
		_, err = f.Unregistered().Put(ctx, "k", nil, Ephemeral())
		requireInvalid(err, "registered client")
		_, err = f.Consumer("c").Process(ctx, payment, f.Txn().Then(OpPut("k", nil, Ephemeral())))
		requireInvalid(err, "message's transaction")
	})
}
