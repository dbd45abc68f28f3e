package engine_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// An unregistered write does not register the client, and is never retried once it may have reached
// the log.
func TestUnregisteredWriteIsAppliedAtMostOnce(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open()
	r, err := c.Unregistered().Increment(testCtx(t), "n", 2)
	require.NoError(t, err)
	require.EqualValues(t, 2, r.Value)
	require.Empty(t, f.Requests(isRegister))
	require.Zero(t, c.ClientID())

	for name, a := range map[string]fake.Action{
		"the stream breaks":      fake.ApplyAndDisconnect,
		"leadership is lost":     fake.RespondWith(kvoncev1.Code_LEADERSHIP_LOST, kvoncev1.Outcome_UNKNOWN),
		"the response times out": fake.LoseResponse,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, 1)
				f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return a })
				_, err := f.open().Unregistered().Increment(within(t, 100*time.Millisecond), "n", 1)
				require.Equal(t, Unknown, OutcomeOf(err), err)
				var u *UnknownError
				require.NotErrorAs(t, err, &u, "the outcome cannot be resolved later")
				require.Len(t, f.Requests(fake.IsUnregistered), 1)
			})
		})
	}
}

// A refusal proves that the only attempt had no effect, so even an unregistered write may be
// retried.
func TestUnregisteredWriteIsRetriedAfterRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(fake.Once(fake.IsUnregistered, func() fake.Action { return fake.Reject(kvoncev1.Code_BUSY) }))
		_, err := f.open().Unregistered().Put(testCtx(t), "k", nil)
		require.NoError(t, err)

		f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return rejectFor(time.Minute) })
		_, err = f.open().Unregistered().Put(within(t, 50*time.Millisecond), "k", nil)
		require.Equal(t, NotApplied, OutcomeOf(err), err)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// An unregistered write that fails in the state machine has outcome NotApplied.
func TestFailedUnregisteredWriteIsNotApplied(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.Registry.Set("k", "text")
	_, err := f.open().Unregistered().Increment(testCtx(t), "k", 1)
	require.ErrorIs(t, err, ErrNotANumber)
	require.Equal(t, NotApplied, OutcomeOf(err))
}
