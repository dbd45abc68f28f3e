package integration

import (
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func TestForgottenSequenceIsDeadLetteredAndReplayed(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, first := b.open(), ordered(0, "a", 0)
		q := b.consume(inbox, newQueue(first, ordered(1, "a", 0), ordered(2, "a", 0), first), credit)
		requireDeadLetters(t, q, consume.ErrInvalid, consume.ErrInvalid)
		report, err := inbox.Replay(t.Context(), q, credit)
		require.NoError(t, err)
		require.EqualValues(t, 2, report.Skipped[consume.SkipInvalid])
		_, err = b.once(inbox, ordered(3, "a", 0), credit)
		require.ErrorIs(t, err, consume.ErrStale)
		b.requireBalances(first)

		for i := range q.dead {
			q.dead[i].Sequence = uint64(i + 1)
		}
		_, err = inbox.Replay(t.Context(), q, credit)
		require.NoError(t, err)
		requireDeadLetters(t, b.consume(inbox, newQueue(ordered(4, "a", 2), ordered(5, "a", 0)), credit))
		b.requireBalances(payments(3)...)
	})
}

func TestRetryGetsTheOriginalBody(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		failure := errors.New("failed")
		b.consume(b.open(), newQueue(payment(0)), creditThen(func(_ *sql.Tx, m consume.Message) (err error) {
			m.Body[0] = '1'
			err, failure = failure, nil
			return err
		}))
		b.requireBalances(payment(0))
	})
}

func TestHandlerThatSwitchesTheDatabaseDoesNotAffectItsConnectionsNextUser(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.MySQL}, func(t *testing.T, b *bank) {
		b.db.SetMaxOpenConns(1)
		inbox, connection := b.open(), b.number("SELECT CONNECTION_ID()")
		stop := b.start(inbox, newQueue(payment(0)), credit)
		b.await("the first message", func() bool { return b.observed("processed") == 1 })
		require.Equal(t, connection, b.number("SELECT CONNECTION_ID()"), "an unchanged connection is reused")
		stop()
		b.start(inbox, newQueue(payment(1)), creditThen(func(tx *sql.Tx, _ consume.Message) error {
			return consume.GiveUp(errors.Join(execute(tx, "USE mysql"), errors.New("failed")))
		}))
		b.await("the second message", func() bool { return b.observed("dead")+b.observed("invalid_option") > 0 })
		require.Equal(t, [][]string{{b.Name}}, b.table("SELECT DATABASE()"))
	})
}

func TestOnceUndoesAHandlersSwitchOfTheDatabase(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.MySQL}, func(t *testing.T, b *bank) {
		b.db.SetMaxOpenConns(1)
		inbox := b.open()
		for _, failure := range []error{nil, errors.New("failed")} {
			_, err := b.once(inbox, payment(0), creditThen(func(tx *sql.Tx, _ consume.Message) error {
				return errors.Join(execute(tx, "USE mysql"), failure)
			}))
			require.Error(t, err)
			require.Equal(t, [][]string{{b.Name}}, b.table("SELECT DATABASE()"))
		}
		b.requireBalances()
	})
}
