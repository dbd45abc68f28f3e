package nodetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func countMessage(_ context.Context, w *Work) ([]byte, error) {
	w.Txn.Then(OpIncrement("count", 1))
	return nil, nil
}

// runUntilEmpty consumes all messages of source. It must be called in virtual time.
func runUntilEmpty(t *testing.T, c *Consumer, source *sourcetest.Broker, h Handler, options ...RunOption) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- c.Run(ctx, source, h, options...) }()
	assert.Eventually(t, source.Empty, 5*time.Minute, 100*time.Millisecond)
	cancel()
	require.NoError(t, <-done)
}

func TestRunAppliesDuplicatesOnceAfterAnOutage(t *testing.T) {
	t.Parallel()
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source := sourcetest.New(t)
		source.Publish("m", 100, Envelope{})
		source.Publish("m", 100, Envelope{})
		source.Publish("invalid", 1, Envelope{Invalid: errInjected})
		f.stopServing()
		time.AfterFunc(20*time.Second, f.serve)
		runUntilEmpty(t, f.Consumer("payments", WithMaxAttempts(1)), source, countMessage)
		require.Equal(t, "100", f.value("count"))
		require.Equal(t, []string{"invalid0"}, source.Keys("dead"))
	})
}

func TestRunProcessesRepublishedDeadLettersAfterOperatorAction(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source, payments := sourcetest.New(t), f.Consumer("payments", WithExternal(0), WithMaxAttempts(2))
		deliver := func(h Handler) {
			source.Publish("exhausted", 1, Envelope{})
			source.Publish("uncertain", 1, Envelope{})
			runUntilEmpty(t, payments, source, h)
		}
		deliver(func(_ context.Context, w *Work) ([]byte, error) {
			if w.Message.Key == "exhausted0" {
				return nil, NotSent(errInjected)
			}
			return nil, errInjected
		})
		deliver(countMessage)
		require.Len(t, source.Keys("dead"), 4, "a premature replay returns to the dead-letter target")

		for letter, err := range f.Inbox().DeadLetters(t.Context(), "payments") {
			require.NoError(t, err)
			_, err = f.Inbox().Retry(t.Context(), letter)
			require.NoError(t, err)
		}
		time.Sleep(2 * time.Minute) // Wait for the lease to expire first.
		_, err := f.Inbox().ResolveNotApplied(t.Context(), "payments", "uncertain0")
		require.NoError(t, err)
		deliver(countMessage)
		deliver(countMessage)
		require.Equal(t, "2", f.value("count"))
		require.Len(t, source.Keys("dead"), 4)
	})
}

func TestRunConsumesNoMessagesIfPermissionIsDenied(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		root := f.connect(WithToken(f.addUser("root", &kvoncev1.Grant{Right: kvoncev1.Grant_ADMINISTER})))
		defer testclient.DriverOf(root).Stop()
		worker := f.connect(WithToken(f.addUser("worker",
			&kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Name: []byte("payments")})))
		defer testclient.DriverOf(worker).Stop()
		_, err := root.ChangeAccess(t.Context(), &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
		require.NoError(t, err)

		source := sourcetest.New(t)
		source.Publish("m", 100, Envelope{})
		ctx := within(t, 15*time.Second)
		require.ErrorIs(t, worker.Consumer("forbidden").Run(ctx, source, countMessage), ErrNotAllowed)
		require.Empty(t, source.Keys("open"))
		require.ErrorIs(t, worker.Consumer("payments").Run(ctx, source, countMessage), ErrNotAllowed)
		require.NoError(t, ctx.Err(), "Run must not need the drain timeout")
		require.Empty(t, source.Keys("ack"))
		require.Empty(t, source.Keys("dead"))
		require.NotEmpty(t, source.Keys("release"))
	})
}

func TestRunChecksConfigurationBeforeOpeningTheSource(t *testing.T) {
	c, source := newFakeCluster(t, 1).open(), sourcetest.New(t)
	payments := c.Consumer("payments")
	for cause, err := range map[string]error{
		"WithConcurrency(0)":      payments.Run(testCtx(t), source, countMessage, WithConcurrency(0)),
		"WithMaxPending(0)":       payments.Run(testCtx(t), source, countMessage, WithMaxPending(0)),
		"WithMaxPendingBytes(-1)": payments.Run(testCtx(t), source, countMessage, WithMaxPendingBytes(-1)),
		"WithDrainTimeout(-1s)":   payments.Run(testCtx(t), source, countMessage, WithDrainTimeout(-time.Second)),
		"WithMaxCrashes(-1)":      payments.Run(testCtx(t), source, countMessage, WithMaxCrashes(-1)),
		"WithBreaker(-1s)":        payments.Run(testCtx(t), source, countMessage, WithBreaker(-time.Second)),
		"handler":                 payments.Run(testCtx(t), source, nil),
		"source":                  payments.Run(testCtx(t), nil, countMessage),
		"name":                    c.Consumer("").Run(testCtx(t), source, countMessage),
		"lease":                   c.Consumer("payments", WithLease(-time.Second)).Run(testCtx(t), source, countMessage),
	} {
		require.ErrorContains(t, err, cause)
		require.Equal(t, NotApplied, OutcomeOf(err), cause)
	}
	require.Empty(t, source.Keys("open"))
}

func TestRunDeadLettersMessageWithOversizedFingerprint(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source := sourcetest.New(t)
		source.Publish("long", 1, Envelope{Message: Message{Fingerprint: make([]byte, 65)}})
		source.Publish("m", 199, Envelope{})
		runUntilEmpty(t, f.Consumer("c"), source, countMessage)
		require.Equal(t, "199", f.value("count"))
		require.Equal(t, []string{"long0"}, source.Keys("dead"))
		require.Contains(t, f.log.String(), "Fingerprint has 65 bytes")
	})
}
