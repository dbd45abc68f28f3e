package integration

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// discardPayment rejects and discards payment 0, and returns the queue with its dead letter.
func (b *bank) discardPayment(inbox *sqlinbox.Inbox) *queue {
	q := b.consume(inbox, newQueue(payment(0)), giveUp)
	require.NoError(b.t, inbox.Discard(b.t.Context(), payment(0).Key))
	return q
}

func correctionOfFirstPayment(i int) client.Message {
	m := payment(i)
	m.Key = payment(0).Key
	return m
}

func TestDiscardedMessageIsNotApplied(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		q := b.discardPayment(inbox)
		// An earlier dead letter of the message does not show that its key has a row.
		q.dead = append(q.dead, deadLetter{payment(0), errors.New("the key function failed")})
		_, err := inbox.RetryAll(ctx)
		require.NoError(t, err)
		report, err := inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		require.Equal(t, "applied 0, duplicates 0, skipped 2 (rejected 1, too_old 1)", report.String())
		requireDeadLetters(t, b.consume(inbox, newQueue(payment(0)), credit), client.ErrDead)
		b.requireBalances()
		b.requireLifetime(inbox, "messages", 14)
	})
}

func TestFailedCorrectionLeavesTheMessageDiscarded(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		b.discardPayment(inbox)
		_, err := b.once(inbox, correctionOfFirstPayment(1), func(context.Context, *sql.Tx, client.Message) ([]byte, error) {
			return nil, errors.New("not yet")
		})
		require.ErrorContains(t, err, "not yet")
		_, err = b.once(inbox, payment(0), credit)
		require.ErrorIs(t, err, client.ErrDead)
		b.apply(inbox, correctionOfFirstPayment(1))
		b.apply(inbox, correctionOfFirstPayment(1))
		b.requireBalances(payment(1))
	})
}

func TestReplaySkipsAMessageWhoseCorrectionWasDiscardedToo(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		q := b.discardPayment(inbox)
		b.consume(inbox, newQueue(correctionOfFirstPayment(1)), giveUp)
		require.NoError(t, inbox.Discard(ctx, payment(0).Key))
		report, err := inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		require.Zero(t, report.Applied)
		b.requireBalances()
	})
}

func TestRetryUndoesADiscard(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		q := b.discardPayment(inbox)
		require.NoError(t, inbox.Retry(ctx, payment(0).Key))
		_, err := inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		b.requireBalances(payment(0))
	})
}

func TestDiscardedMessageStaysRejectedAfterAnExport(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.retaining(35)
		b.discardPayment(inbox)
		var file bytes.Buffer
		items, err := inbox.Export(ctx, &file, inboxfile.ExportOptions{})
		require.NoError(t, err)
		require.EqualValues(t, 1, items, "the record of the retention is not a message")

		b.exec("DELETE FROM kvonce_inbox_messages")
		_, err = inbox.Import(ctx, &file, inboxfile.ImportOptions{ClosedAsStale: true})
		require.NoError(t, err)
		_, err = b.once(inbox, payment(0), credit)
		require.ErrorIs(t, err, client.ErrStale)
	})
}
