package integration

import (
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

var giveUp = creditThen(func(*sql.Tx, client.Message) error { return client.GiveUp(errors.New("bad amount")) })

// runbook returns the statement of the runbook whose comment contains the text.
func (b *bank) runbook(text string) string {
	block := doctest.Blocks(b.t, "docs/operations/sql-inbox.md", "runbook-postgres")[0].Text
	if b.Dialect != sqlinbox.Postgres {
		block = doctest.Read(b.t, "client/sqlinbox/runbook/"+string(b.Dialect)+".sql")
	}
	for paragraph := range strings.SplitSeq(block, "\n\n") {
		if comment, statement, _ := strings.Cut(paragraph, "\n"); strings.Contains(comment, text) {
			return statement
		}
	}
	require.FailNow(b.t, "the runbook has no such statement", text)
	return ""
}

// messageStates lists the states that createStates gives to payments 0 to 3.
var messageStates = []string{"dead", "pending", "released", "done"}

// createStates returns the queue with the dead letters.
func (b *bank) createStates(inbox *sqlinbox.Inbox) *queue {
	q := b.consume(inbox, newQueue(ordered(0, "a", 1), ordered(1, "b", 1), payment(2), payment(3)),
		creditThen(func(tx *sql.Tx, m client.Message) error {
			switch m.Key {
			case payment(1).Key:
				return tx.Commit()
			case payment(3).Key:
				return nil
			}
			return client.GiveUp(errors.New("bad amount"))
		}))
	require.NoError(b.t, inbox.Retry(b.t.Context(), payment(2).Key))
	return q
}

func TestRunbookListsMessagesThatWaitForAnOperator(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.createStates(b.open())
		var listed []string
		for _, row := range b.table(b.runbook("wait for an operator")) {
			listed = append(listed, strings.Join(row[1:], ", "))
		}
		require.ElementsMatch(t, []string{"payments, payment-0, dead, bad amount", "payments, payment-1, pending, NULL",
			"payments, payment-2, released, bad amount"}, listed)
	})
}

func TestRunbookShowsTheLastErrorOfAnExcusedFailure(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		stop := b.start(b.open(sqlinbox.WithBackoff(time.Hour, time.Hour)), newQueue(payments(2)...),
			creditThen(func(_ *sql.Tx, m client.Message) error {
				if m.Key == payment(0).Key {
					return client.RetryLater(errors.New("rates are down"))
				}
				return errors.New("no such account")
			}))
		b.await("the failures", func() bool { return b.observed("handler_failed") >= 2 })
		stop()
		require.ElementsMatch(t,
			[][]string{{consumer, "payment-0", "0", "rates are down"}, {consumer, "payment-1", "1", "no such account"}},
			b.table(b.runbook("are failing")))
		b.consume(b.open(), newQueue(payments(2)...), credit)
		require.Empty(t, b.table(b.runbook("are failing")))
	})
}

// Each repair runs on a message in each state, so it must also leave the wrong messages alone.
func TestRunbookRepairsMatchTheGoMethods(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		b.createStates(inbox)
		other, err := sqlinbox.Open(ctx, b.db, b.Dialect, "other")
		require.NoError(t, err)
		b.consume(other, newQueue(payment(4)), giveUp)
		ids := map[string]string{"payment-3": fmt.Sprintf("%x",
			b.table("SELECT id FROM kvonce_inbox_messages WHERE state = 'done'")[0][0])}
		for _, row := range b.table(b.runbook("wait for an operator")) {
			ids[row[2]] = row[0]
		}
		b.exec("UPDATE kvonce_inbox_messages SET expires_at = 1 WHERE state = 'pending'",
			"CREATE TABLE original AS SELECT * FROM kvonce_inbox_messages")
		original := b.takeMessages()

		for method, repair := range map[string]func(key string) error{
			"Retry":             func(key string) error { return inbox.Retry(ctx, key) },
			"RetryAll":          func(string) error { _, err := inbox.RetryAll(ctx); return err },
			"Discard":           func(key string) error { return inbox.Discard(ctx, key) },
			"ResolveApplied":    func(key string) error { return inbox.ResolveApplied(ctx, key, []byte(`"é"`)) },
			"ResolveNotApplied": func(key string) error { return inbox.ResolveNotApplied(ctx, key) },
		} {
			for i, state := range messageStates {
				key := payment(i).Key
				err := repair(key)
				want := b.takeMessages()
				if err == nil {
					require.NotEqual(t, original, want)
				} else {
					require.ErrorIs(t, err, client.ErrNotFound)
				}
				b.exec(strings.NewReplacer("ROW_ID", ids[key], "CONSUMER", consumer, "RESULT", `"é"`).
					Replace(b.runbook("(" + method + ")")))
				require.Equal(t, want, b.takeMessages(), "%s of a message that is %s", method, state)
			}
		}
	})
}

func TestRunbookMarksADeadLetterAsApplied(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open()
		q := b.createStates(inbox)
		for _, row := range b.table(b.runbook("wait for an operator")) {
			b.exec(strings.NewReplacer("ROW_ID", row[0], "RESULT", "null").Replace(b.runbook("applied by hand")))
		}
		_, err := inbox.RetryAll(ctx)
		require.NoError(t, err)
		report, err := inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		require.Contains(t, report.String(), "applied 0, duplicates 2, skipped 1", "the uncertain message is left alone")
		receipt, err := b.once(inbox, payment(2), credit)
		require.NoError(t, err)
		require.Equal(t, client.Receipt{Duplicate: true, Result: []byte("null")}, receipt)
		require.Zero(t, b.number("SELECT COUNT(*) FROM kvonce_inbox_messages WHERE expires_at IS NULL"))
		b.requireBalances(payment(1), payment(3))
	})
}

// takeMessages returns the messages table, with each expiry in hours from now, and then restores it
// from the table "original".
func (b *bank) takeMessages() [][]string {
	rows := b.table("SELECT expires_at, m.* FROM kvonce_inbox_messages m ORDER BY id")
	for i, row := range rows {
		if expiry, err := strconv.ParseInt(row[0], 10, 64); err == nil && expiry > 1 {
			row[0] = time.Until(time.UnixMilli(expiry)).Round(time.Hour).String()
		}
		rows[i] = row[:len(row)-1]
	}
	if b.Dialect == sqlinbox.SQLite { // It can store text in any column, and text never equals a blob.
		rows = slices.Concat(rows, b.table("SELECT typeof(result), typeof(expires_at) FROM kvonce_inbox_messages ORDER BY id"))
	}
	b.exec("DELETE FROM kvonce_inbox_messages", "INSERT INTO kvonce_inbox_messages SELECT * FROM original")
	return rows
}

func TestReadmittedMessagesAreReplayedAfterTheRetention(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox := t.Context(), b.open(sqlinbox.WithRetention(time.Millisecond))
		q := b.createStates(inbox)
		_, err := inbox.RetryAll(ctx)
		require.NoError(t, err)
		b.exec("UPDATE accounts SET balance = 0 WHERE id = 1")
		require.NoError(t, inbox.ResolveNotApplied(ctx, payment(1).Key))
		time.Sleep(10 * time.Millisecond)
		_, err = inbox.Cleanup(ctx)
		require.NoError(t, err)
		require.EqualValues(t, 3, b.rows("messages"))

		q.age = time.Hour
		report, err := inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		require.Equal(t, "applied 3, duplicates 0, skipped 0", report.String())
		b.requireBalances(payments(4)...)
	})
}
