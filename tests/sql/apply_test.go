package integration

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func doNothing(context.Context) error { return nil }

func failWith(err error) func(context.Context) error {
	return func(context.Context) error { return err }
}

func TestApplyAcknowledgesNewDuplicateAndStaleMessages(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		newer, stale := ordered(0, "order", 2), ordered(1, "order", 1)
		for i, m := range []consume.Message{newer, newer, stale} {
			require.NoError(t, j.keys.Inbox.Apply(t.Context(), m, func(ctx context.Context) error { return j.credit(ctx, i) }))
		}
		j.requireBalances(newer)
	})
}

func TestApplyAsksForADeadLetterIfNoRetryCanHelp(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		applied := ordered(0, "order", 0)
		require.NoError(t, inbox.Apply(ctx, applied, doNothing))
		b.consume(inbox, newQueue(payment(1)), giveUp)
		_, err := inbox.Process(ctx, payment(2), func(_ context.Context, tx *sql.Tx, _ consume.Message) ([]byte, error) {
			return nil, tx.Commit()
		})
		require.Equal(t, consume.Unknown, consume.OutcomeOf(err))

		for _, c := range []struct {
			message consume.Message
			reason  error
		}{
			{consume.Message{}, consume.ErrInvalid},
			{consume.Message{Key: applied.Key}, consume.ErrConflict},
			{payment(1), consume.ErrDead},
			{payment(2), consume.ErrUncertain},
			{payment(3), errDeclined},
			{ordered(4, "order", 0), consume.ErrInvalid}, // It probably lacks its sequence.
		} {
			err := inbox.Apply(ctx, c.message, failWith(consume.GiveUp(errDeclined)))
			require.ErrorIs(t, err, c.reason)
			require.True(t, sqlinbox.NeedsDeadLetter(fmt.Errorf("wrapped: %w", err)), "after %v", err)
		}
		require.NoError(t, inbox.Apply(ctx, ordered(4, "order", 1), doNothing), "a corrected message is not a conflict")
	})
}

func TestApplyLeavesOtherFailuresToARetry(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		requireRetry := func(err, cause error) {
			t.Helper()
			require.ErrorIs(t, err, cause)
			require.False(t, sqlinbox.NeedsDeadLetter(err), "after %v", err)
		}
		requireRetry(inbox.Apply(ctx, payment(0), failWith(errDeclined)), errDeclined)
		requireRetry(inbox.Apply(ctx, payment(0), nil), consume.ErrInvalid)

		otherRejection := inbox.Apply(ctx, payment(1), failWith(consume.GiveUp(errDeclined)))
		requireRetry(inbox.Apply(ctx, payment(0), failWith(otherRejection)), errDeclined)

		b.exec("DROP TABLE kvonce_inbox_messages")
		requireRetry(inbox.Apply(ctx, payment(0), doNothing), consume.ErrInvalid)
	})
}

// In an errgroup, one worker's error becomes the cause of the other workers' contexts.
func TestApplySettlesNoMessageInAShutdown(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		require.NoError(t, inbox.Apply(t.Context(), payment(0), doNothing))
		for _, cause := range []error{consume.GiveUp(errDeclined), inbox.Apply(t.Context(), consume.Message{}, doNothing)} {
			ctx, stopGroup := context.WithCancelCause(t.Context())
			err := inbox.Apply(ctx, payment(1), func(context.Context) error {
				stopGroup(cause)
				return context.Cause(ctx) // as an HTTP client does
			})
			require.Error(t, err)
			require.False(t, sqlinbox.NeedsDeadLetter(err))

			for _, m := range []consume.Message{payment(0), payment(2), {}} {
				err := inbox.Apply(ctx, m, doNothing)
				require.ErrorIs(t, err, context.Canceled)
				require.False(t, sqlinbox.NeedsDeadLetter(err))
			}
		}
	})
}
