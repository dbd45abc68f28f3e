package engine_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// If every response to an inbox call is lost, the call is resent MaxResends times and then fails
// with outcome Unknown.
func TestInboxCallHasUnknownOutcomeWhenAllResponsesAreLost(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.SetScript(fake.Writes(fake.Always(fake.RespondWith(kvoncev1.Code_ANSWER_GONE, kvoncev1.Outcome_APPLIED))))
	_, err := f.open().Consumer("payments").Process(testCtx(t), payment, nil)
	require.ErrorIs(t, err, ErrAnswerGone)
	require.Equal(t, Unknown, OutcomeOf(err))
	require.Len(t, f.Requests(fake.IsWrite), engine.MaxResends+1)
}

// A grant that arrives after its caller stopped waiting is released, even while the client is
// closing. The message then does not have to wait for the lease to expire or for an operator.
func TestGrantIsReleasedIfItArrivesAfterCallerStopsWaiting(t *testing.T) {
	for name, closes := range map[string]bool{"stays open": false, "closes": true} {
		t.Run(name, func(t *testing.T) {
			f, late := newFakeCluster(t, 1), make(chan struct{})
			f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
				if r.GetWrite().GetCommand().GetInbox().GetBegin() == nil && r.GetCancel() == nil {
					return fake.Serve
				}
				a := fake.Granted(1000, 3_600_000)
				a.Until = late
				return a
			})
			c := f.open(WithMaxUnresolved(1))
			err := f.interruptAt(fake.IsWrite, func(ctx context.Context) error {
				_, _, err := c.Consumer("payments", WithExternal(0)).Begin(ctx, payment)
				return err
			})
			require.Equal(t, Unknown, OutcomeOf(err))
			closed := make(chan error, 1)
			if closes {
				go func() { closed <- c.Close(testCtx(t)) }()
				require.Eventually(t, func() bool { return testclient.DriverOf(c).State().Closing }, testTimeout, time.Millisecond)
			}
			close(late)
			isAbandon := func(r *kvoncev1.Request) bool { return r.GetWrite().GetCommand().GetInbox().GetAbandon() != nil }
			require.Eventually(t, func() bool { return len(f.Requests(isAbandon)) == 1 }, testTimeout, time.Millisecond)
			abandon := f.Requests(isAbandon)[0].Request.GetWrite().GetCommand().GetInbox()
			require.Equal(t, payment.Key, string(abandon.GetMessageKey()))
			require.Equal(t, "payments", string(abandon.GetConsumer()))
			require.EqualValues(t, 7, abandon.GetAbandon().GetFence())
			require.True(t, abandon.GetAbandon().GetNotSent())
			if closes {
				require.NoError(t, <-closed)
			}
		})
	}
}

// A client that has stopped because its journal is outdated also rejects inbox calls.
func TestStoppedClientRejectsInboxCalls(t *testing.T) {
	k := newFakeCluster(t, 1).open()
	testclient.DriverOf(k).MarkOutdated()
	_, err := k.Consumer("payments").Process(testCtx(t), payment, nil)
	require.ErrorIs(t, err, ErrJournalOutdated)
	require.Equal(t, NotApplied, OutcomeOf(err))
}
