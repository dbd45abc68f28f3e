package integration

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

func failingWith(err error) sqlinbox.Handler {
	return withRepositories(func(context.Context) error { return err })
}

func TestIsGiveUpRecognizesTheErrorOfProcessAndOnce(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		_, ofAnotherMessage := inbox.Process(t.Context(), payment(1), failingWith(consume.GiveUp(errDeclined)))
		for failure, givesUp := range map[error]bool{
			consume.GiveUp(errDeclined):         true,
			consume.GiveUp(consume.ErrConflict): true,
			consume.GiveUp(ofAnotherMessage):    true,
			errDeclined:                         false,
			consume.RetryLater(errDeclined):     false,
			ofAnotherMessage:                    false,
		} {
			_, err := inbox.Process(t.Context(), payment(0), failingWith(failure))
			require.Equal(t, givesUp, consume.IsGiveUp(err), failure)
			require.Equal(t, givesUp, consume.IsGiveUp(fmt.Errorf("consuming: %w", err)), failure)
			_, err = b.once(inbox, payment(0), failingWith(failure))
			require.Equal(t, givesUp, consume.IsGiveUp(err), failure)
		}
	})
}

func TestRunRetriesAHandlerThatReturnsTheRejectionOfAnotherMessage(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		inbox := b.open()
		_, ofAnotherMessage := inbox.Process(t.Context(), payment(1), failingWith(consume.GiveUp(errDeclined)))
		var calls atomic.Int64
		q := b.consume(inbox, newQueue(payment(0)), withRepositories(func(context.Context) error {
			if calls.Add(1) == 1 {
				return ofAnotherMessage
			}
			return nil
		}))
		requireDeadLetters(t, q)
		require.EqualValues(t, 2, calls.Load())
	})
}

func TestRelayRetriesAPublisherThatReturnsTheRejectionOfAMessage(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		_, ofAMessage := b.open().Process(t.Context(), payment(0), failingWith(consume.GiveUp(errDeclined)))
		outbox := b.openOutbox()
		b.add(outbox, "a")
		var calls atomic.Int64
		b.relay(outbox, func(context.Context, sqloutbox.Event) error {
			if calls.Add(1) == 1 {
				return ofAMessage
			}
			return nil
		})
		b.awaitStatus(outbox, 0, 0)
		require.EqualValues(t, 2, calls.Load())
	})
}
