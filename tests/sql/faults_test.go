package integration

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// With this option, a single counted failure dead-letters a message.
var noFailures = sqlinbox.WithMaxAttempts(1)

// firstAttempts reports whether a message is handled for the first time.
type firstAttempts struct{ seen sync.Map }

func (f *firstAttempts) is(m client.Message) bool {
	_, seen := f.seen.LoadOrStore(m.Key, true)
	return !seen
}

func TestConcurrentCopiesAtEachIsolationLevel(t *testing.T) {
	t.Parallel()
	for _, level := range []sql.IsolationLevel{
		sql.LevelReadUncommitted, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable,
	} {
		t.Run(level.String(), func(t *testing.T) {
			onEach(t, allDialects, func(t *testing.T, b *bank) {
				messages := payments(30)
				var queues []*queue
				for i := range 3 {
					a, q := b.address, newQueue()
					a.FoundRows, q.redelivered = i == 1, i == 2
					b.start(b.openOn(b.connect(a), sqlinbox.WithIsolation(level)), q, credit, client.WithConcurrency(3))
					queues = append(queues, q)
				}
				for _, m := range messages {
					for _, q := range queues {
						q.publish(m)
					}
				}
				for _, q := range queues {
					b.await("the acknowledgements", q.drained)
					requireDeadLetters(t, q)
				}
				b.requireBalances(messages...)
				require.Equal(t, []int{30, 60}, []int{b.observed("processed"), b.observed("duplicate")})
			})
		})
	}
}

func TestCopyWaitsForTheFirstTransaction(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, q := b.open(noFailures, sqlinbox.WithIsolation(sql.LevelRepeatableRead)), newQueue()
		b.start(inbox, q, credit)
		for i, end := range []func(*sql.Tx) error{(*sql.Tx).Commit, (*sql.Tx).Rollback} {
			tx := b.begin()
			_, err := inbox.Once(t.Context(), tx, payment(i), credit)
			require.NoError(t, err)
			q.publish(payment(i))
			b.awaitBlocked("messages")
			require.False(t, q.drained())
			require.NoError(t, end(tx))
			b.await("the acknowledgement", q.drained)
		}
		b.requireBalances(payments(2)...)
		require.Equal(t, 1, b.observed("duplicate"))
	})
}

func TestConnectionCutAtCommit(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open(noFailures)
		for i, c := range []struct {
			cut               string
			calls, duplicates int
		}{{cutBeforeCommit, 2, 0}, {cutAfterCommit, 1, 1}} {
			var calls atomic.Int64
			q := b.consume(inbox, newQueue(payment(i)), creditThen(func(tx *sql.Tx, _ client.Message) error {
				if calls.Add(1) > 1 {
					return nil
				}
				return execute(tx, c.cut)
			}))
			b.requireBalances(payments(i + 1)...)
			requireDeadLetters(t, q)
			require.EqualValues(t, c.calls, calls.Load(), c.cut)
			require.Equal(t, c.duplicates, b.observed("duplicate"), c.cut)
		}
	})
}

// SQLite has no server. TestCrashingMessageIsIsolated kills its process instead.
func TestKilledServer(t *testing.T) {
	exclusively(t, serverDialects, func(t *testing.T, b *bank) {
		messages := payments(200)
		q := newQueue(messages...)
		reached, killed := make(chan struct{}), make(chan struct{})
		var calls atomic.Int64
		b.start(b.openOn(b.connect(b.address), noFailures), q, creditThen(func(*sql.Tx, client.Message) error {
			if calls.Add(1) == 80 {
				close(reached)
				<-killed
			}
			return nil
		}))
		<-reached
		b.server.Kill()
		close(killed)
		b.await("an error", func() bool { return b.observed("unavailable") > 0 })
		require.NoError(t, b.server.Start())
		b.await("the acknowledgements", q.drained)
		b.db = b.connect(b.address)
		b.requireBalances(messages...)
		requireDeadLetters(t, q)
	})
}

func TestRestoredDatabaseIsRepairedByReplayingTheStream(t *testing.T) {
	exclusively(t, allDialects, func(t *testing.T, b *bank) {
		backup, restore := b.backupAndRestore()
		recoverLostCommits(t, b, 24, backup, restore)
	})
}

// deadlock returns a step after which the first attempts of payments 0 and 1 wait for each other.
// SQLite cannot deadlock, because a transaction's first statement takes the only write lock.
func deadlock() func(*sql.Tx, client.Message) error {
	var first firstAttempts
	var locked sync.WaitGroup
	locked.Add(2)
	return func(tx *sql.Tx, m client.Message) error {
		if !first.is(m) {
			return nil
		}
		locked.Done()
		locked.Wait()
		account, _ := parse(m)
		return execute(tx, fmt.Sprint("UPDATE accounts SET balance = balance WHERE id = ", 1-account))
	}
}

func TestDeadlockIsNotAFailure(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		requireDeadLetters(t, b.consume(b.open(noFailures), newQueue(payments(2)...), creditThen(deadlock())))
		b.requireBalances(payments(2)...)
		require.Equal(t, 1, b.observed("handler_failed"))
	})
}

func TestHandlerThatSwallowsADeadlock(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		step := deadlock()
		var swallowed atomic.Int64
		q := b.consume(b.open(), newQueue(payments(2)...), creditThen(func(tx *sql.Tx, m client.Message) error {
			if step(tx, m) != nil {
				swallowed.Add(1)
				_, _ = credit(t.Context(), tx, m) // With autocommit, MariaDB would keep this change.
			}
			return nil
		}))
		require.EqualValues(t, 1, swallowed.Load())
		requireDeadLetters(t, q)
		b.requireBalances(payments(2)...)
	})
}

func TestLockTimeoutIsNotAFailure(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		a := b.address
		a.Impatient = true
		inbox, q, tx := b.openOn(b.connect(a), noFailures), newQueue(payment(0)), b.begin()
		require.NoError(t, execute(tx, "UPDATE accounts SET balance = 7"))
		b.start(inbox, q, credit)
		b.await("timeouts", func() bool { return b.observed("handler_failed")+b.observed("unavailable") >= 3 })
		require.NoError(t, tx.Rollback())
		b.await("the acknowledgement", q.drained)
		requireDeadLetters(t, q)
		b.requireBalances(payment(0))
	})
}

func TestMessageThatKeepsLosingItsConnectionIsRejected(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		q, applied := newQueue(payment(0)), []client.Message{}
		b.start(b.open(noFailures), q, creditThen(func(tx *sql.Tx, m client.Message) error {
			if m.Key != payment(0).Key {
				return nil
			}
			return execute(tx, cutBeforeCommit)
		}))
		for i := 1; len(q.deadLetters()) == 0; i++ {
			q.publish(payment(i))
			applied = append(applied, payment(i))
			b.await("another message", func() bool { return b.observed("processed") == i })
		}
		b.await("the acknowledgements", q.drained)
		requireDeadLetters(t, q, client.ErrAttemptsExhausted)
		b.requireBalances(applied...)
	})
}

func TestHandlerThatRollsBackIsRetried(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		for i, rollBack := range []func(*sql.Tx) error{
			(*sql.Tx).Rollback,
			func(tx *sql.Tx) error { return execute(tx, "ROLLBACK") },
		} {
			var first firstAttempts
			q := b.consume(b.open(), newQueue(payment(i)), creditThen(func(tx *sql.Tx, m client.Message) error {
				if first.is(m) {
					return rollBack(tx)
				}
				return nil
			}))
			requireDeadLetters(t, q)
			b.requireBalances(payments(i + 1)...)
			require.Equal(t, i+1, b.observed("handler_failed"))
		}
	})
}

func TestHandlerThatCommitsMakesItsMessageUncertain(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		ctx, inbox, messages := t.Context(), b.open(), payments(2)
		messages[1].Entity, messages[1].Sequence = "account", 1
		commit := choose(b.Dialect == sqlinbox.MySQL, "CREATE TABLE other (id integer)", "COMMIT")
		handler := creditThen(func(tx *sql.Tx, m client.Message) error {
			if m.Key == messages[0].Key {
				return tx.Commit()
			}
			return errors.Join(execute(tx, commit), errors.New("the second half failed"))
		})
		q := b.consume(inbox, newQueue(messages...), handler)
		requireDeadLetters(t, q, client.ErrUncertain, client.ErrUncertain)
		require.Equal(t, client.Unknown, client.OutcomeOf(q.deadLetters()[0].reason))
		b.requireBalances(messages...)

		b.exec("UPDATE kvonce_inbox_messages SET expires_at = 0")
		_, err := inbox.Cleanup(ctx)
		require.NoError(t, err)
		report, err := inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		require.Equal(t, map[client.SkipReason]int{client.SkipUncertain: 2}, report.Skipped)
		require.ErrorIs(t, inbox.Retry(ctx, messages[0].Key), client.ErrNotFound)

		require.NoError(t, inbox.ResolveApplied(ctx, messages[0].Key, []byte("checked")))
		b.exec("UPDATE accounts SET balance = 0 WHERE id = 1")
		require.NoError(t, inbox.ResolveNotApplied(ctx, messages[1].Key))
		report, err = inbox.Replay(ctx, q, credit)
		require.NoError(t, err)
		require.Equal(t, "applied 1, duplicates 1, skipped 0", report.String())
		b.requireBalances(messages...)
		require.ErrorIs(t, inbox.ResolveNotApplied(ctx, messages[1].Key), client.ErrNotFound)
	})
}

func TestFailedCommitCountsAsAFailure(t *testing.T) {
	// MariaDB defers no checks.
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.SQLite}, func(t *testing.T, b *bank) {
		b.exec("CREATE TABLE holds (account integer REFERENCES accounts (id) DEFERRABLE INITIALLY DEFERRED)")
		q := b.consume(b.open(sqlinbox.WithMaxAttempts(2)), newQueue(payment(0)),
			creditThen(func(tx *sql.Tx, _ client.Message) error { return execute(tx, "INSERT INTO holds VALUES (99)") }))
		requireDeadLetters(t, q, client.ErrAttemptsExhausted)
		require.Contains(t, strings.ToLower(q.deadLetters()[0].reason.Error()), "foreign key")
		b.requireBalances()
	})
}

// A driver closes the connection of a cancelled statement, which must not look like an outage.
func TestHandlerTimeoutIsAFailure(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open(noFailures, sqlinbox.WithHandlerTimeout(20*time.Millisecond))
		q := b.consume(inbox, newQueue(payment(0)), func(ctx context.Context, tx *sql.Tx, m client.Message) ([]byte, error) {
			_, err := credit(context.WithoutCancel(ctx), tx, m)
			for err == nil {
				_, err = tx.ExecContext(ctx, choose(b.Dialect == sqlinbox.Postgres, "SELECT pg_sleep(1)", "SELECT 1"))
			}
			return nil, errors.New("the cause is hidden")
		})
		requireDeadLetters(t, q, client.ErrAttemptsExhausted)
		require.ErrorContains(t, q.deadLetters()[0].reason, "timeout of 20ms: the cause is hidden")
		b.requireBalances()
	})
}

// MariaDB finishes the statement of a closed connection, and holds the message's lock until then.
func TestFailureIsCountedAlthoughItsStatementKeepsRunning(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.MySQL}, func(t *testing.T, b *bank) {
		b.Impatient = true
		b.db = b.connect(b.address)
		var calls atomic.Int64
		inbox := b.open(sqlinbox.WithMaxAttempts(2), sqlinbox.WithHandlerTimeout(50*time.Millisecond))
		q := b.consume(inbox, newQueue(payment(0)), func(ctx context.Context, tx *sql.Tx, _ client.Message) ([]byte, error) {
			if calls.Add(1) > 2 {
				return nil, nil
			}
			_, err := tx.ExecContext(ctx, "DO SLEEP(0.3)") // notices a disconnect only after 5 seconds
			<-ctx.Done()
			return nil, errors.Join(err, ctx.Err())
		})
		requireDeadLetters(t, q, client.ErrAttemptsExhausted)
		require.EqualValues(t, 2, calls.Load())
	})
}

func TestHandlerThatSucceedsAfterItsTimeoutIsCommitted(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open(noFailures, sqlinbox.WithHandlerTimeout(time.Millisecond))
		late := func(ctx context.Context, tx *sql.Tx, m client.Message) ([]byte, error) {
			<-ctx.Done()
			return credit(context.WithoutCancel(ctx), tx, m)
		}
		requireDeadLetters(t, b.consume(inbox, newQueue(payment(0)), late))
		_, err := b.once(inbox, payment(1), late)
		require.NoError(t, err)
		b.requireBalances(payments(2)...)
	})
}

func TestPoolOfOneConnection(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		b.db.SetMaxOpenConns(1)
		messages, q := payments(12), newQueue()
		q.publish(messages[:6]...)
		q.redelivered = true
		q.publish(messages...)
		var first firstAttempts
		b.consume(b.open(sqlinbox.WithMaxAttempts(3)), q, creditThen(func(_ *sql.Tx, m client.Message) error {
			switch {
			case m.Key == payment(11).Key:
				panic("bad payment")
			case first.is(m):
				return errors.New("try again")
			}
			return nil
		}), client.WithConcurrency(8))
		requireDeadLetters(t, q, client.ErrAttemptsExhausted)
		b.requireBalances(messages[:11]...)
		if b.Dialect == sqlinbox.MySQL {
			require.EqualValues(t, 1, b.number("SELECT @@autocommit"), "the setting must be restored")
		}
	})
}

func TestShutdownCommitsOnlyHandlersThatSucceed(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		for i, succeeds := range []bool{true, false} {
			q, running := newQueue(payment(i)), make(chan struct{})
			stop := b.start(b.open(noFailures), q, func(ctx context.Context, tx *sql.Tx, m client.Message) ([]byte, error) {
				result, err := credit(ctx, tx, m)
				close(running)
				if <-ctx.Done(); !succeeds {
					err = ctx.Err()
				}
				return result, err
			}, client.WithDrainTimeout(0))
			<-running
			stop()
			require.Equal(t, succeeds, q.drained())
			requireDeadLetters(t, q)
		}
		b.requireBalances(payment(0))
		require.EqualValues(t, 1, b.rows("messages"))
	})
}

func TestReplaySkipsAMessageThatKeepsLosingItsConnection(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		q := b.consume(inbox, newQueue(payment(0)), creditThen(func(*sql.Tx, client.Message) error { return client.GiveUp(nil) }))
		require.NoError(t, inbox.Retry(t.Context(), payment(0).Key))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var calls atomic.Int64
		report, err := inbox.Replay(ctx, q, creditThen(func(tx *sql.Tx, _ client.Message) error {
			if calls.Add(1) > 11 {
				cancel()
			}
			return execute(tx, cutBeforeCommit)
		}))
		require.NoError(t, err)
		require.Equal(t, "applied 0, duplicates 0, skipped 1 (failed 1)", report.String())
		b.requireBalances()
	})
}
