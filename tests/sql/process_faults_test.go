package integration

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// processInBackground returns the channel that receives the error of Process.
func processInBackground(ctx context.Context, inbox *sqlinbox.Inbox, m consume.Message, h sqlinbox.Handler) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := inbox.Process(ctx, m, h)
		done <- err
	}()
	return done
}

// onEachWideJoin is like onEachJoin, with pools of several connections.
func onEachWideJoin(t *testing.T, dialects []sqlinbox.Dialect, test func(*testing.T, *joinedBank)) {
	onEach(t, dialects, func(t *testing.T, b *bank) { test(t, b.joinPoolOf(4, false)) })
	t.Run("pgx", func(t *testing.T) {
		onEach(t, onlyPostgres, func(t *testing.T, b *bank) { test(t, b.joinPoolOf(4, true)) })
	})
}

// onOwnServers runs a test with each driver, on a server that no other test uses.
func onOwnServers(t *testing.T, test func(t *testing.T, b *bank, native bool)) {
	t.Parallel()
	skipWithoutDatabase(t, serverDialects)
	for name, dialect := range map[string]sqlinbox.Dialect{
		"postgres": sqlinbox.Postgres, "pgx": sqlinbox.Postgres, "mysql": sqlinbox.MySQL,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, ownBank(t, dialect), name == "pgx")
		})
	}
}

// processAll runs a loop that never retries, as one that logs each error and continues.
func (j *joinedBank) processAll(messages int, beforeCommit func()) {
	for i := range messages {
		_, err := j.process(payment(i), func(ctx context.Context) error {
			defer beforeCommit()
			return j.credit(ctx, i)
		})
		assert.NoError(j.t, err)
	}
}

func TestProcessAppliesConcurrentCopiesOnce(t *testing.T) {
	onEachWideJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		const loops, messages = 12, 20 // The pool has fewer connections.
		var running sync.WaitGroup
		for range loops {
			running.Go(func() { j.processAll(messages, func() {}) })
		}
		running.Wait()
		j.requireBalances(payments(messages)...)
		require.Equal(t, messages, j.observed("processed"))
		require.Equal(t, (loops-1)*messages, j.observed("duplicate"))
	})
}

func TestProcessResolvesACutCommit(t *testing.T) {
	onEachWideJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		for i, c := range []struct {
			cut       string
			calls     int
			duplicate bool
		}{{cutBeforeCommit, 2, false}, {cutAfterCommit, 1, true}} {
			calls := 0
			receipt, err := j.process(payment(i), func(ctx context.Context) error {
				calls++
				return cmp.Or(j.credit(ctx, i), j.repository.exec(ctx, choose(calls == 1, c.cut, "SELECT 1")))
			})
			require.NoError(t, err)
			require.Equal(t, c.calls, calls, c.cut)
			require.Equal(t, c.duplicate, receipt.Duplicate, c.cut)
			j.requireBalances(payments(i + 1)...)
		}
	})
}

func TestProcessOutcomeCoversAllAttempts(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var first firstAttempts
		cutOnce := creditThen(func(tx *sql.Tx, m consume.Message) error {
			if first.is(m) {
				return execute(tx, cutBeforeCommit)
			}
			return errDeclined
		})
		_, err := b.open().Process(t.Context(), payment(0), cutOnce)
		requireFailure(t, err, errDeclined, consume.Unknown)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		stopping := b.open(sqlinbox.WithObserver(func(consume.Decision) { cancel() }))
		_, err = stopping.Process(ctx, payment(1), cutOnce)
		requireFailure(t, err, context.Canceled, consume.Unknown)

		// Another message takes the key between the attempts, which proves that the first did not commit.
		rival := consume.Message{Key: payment(2).Key, Body: payment(3).Body}
		overtaken := b.open(sqlinbox.WithObserver(func(consume.Decision) {
			_, err := b.once(b.open(), rival, credit)
			assert.NoError(t, err)
		}))
		_, err = overtaken.Process(t.Context(), payment(2), cutOnce)
		requireFailure(t, err, consume.ErrConflict, consume.NotApplied)
		b.requireBalances(rival)
	})
}

// SQLite has no server.
func TestProcessWaitsForAKilledServer(t *testing.T) {
	onOwnServers(t, func(t *testing.T, b *bank, native bool) {
		var logs lockedbuffer.Buffer
		j := b.joinPoolOf(4, native, logTo(&logs))
		const loops, messages = 6, 40
		var calls atomic.Int64
		reached, killed := make(chan struct{}), make(chan struct{})
		var running sync.WaitGroup
		for range loops {
			running.Go(func() {
				j.processAll(messages, func() {
					if calls.Add(1) == messages/2 {
						close(reached)
						<-killed
					}
				})
			})
		}
		<-reached
		j.server.Kill()
		close(killed)
		j.await("several attempts of each loop", func() bool { return j.observed("unavailable") >= 8*loops })
		require.NoError(t, j.server.Start())
		running.Wait()

		j.db = j.connect(j.address)
		j.requireBalances(payments(messages)...)
		require.Equal(t, 1, strings.Count(logs.String(), "waiting for the database"), logs.String())
	})
}

func TestProcessRepeatsADeadlockedHandler(t *testing.T) {
	onEachWideJoin(t, serverDialects, func(t *testing.T, j *joinedBank) {
		var locked sync.WaitGroup
		locked.Add(2)
		var results []<-chan error
		for i := range 2 {
			meet := sync.OnceFunc(func() {
				locked.Done()
				locked.Wait()
			})
			handler := withRepositories(func(ctx context.Context) error {
				err := j.credit(ctx, i)
				meet()
				return cmp.Or(err, j.credit(ctx, accounts+1-i)) // The other handler has locked that account.
			})
			results = append(results, processInBackground(t.Context(), j.keys.Inbox, payment(i), handler))
		}
		require.NoError(t, errors.Join(<-results[0], <-results[1]))
		j.requireBalances(payment(0), payment(1), payment(accounts), payment(accounts+1))
		require.Positive(t, j.observed("handler_failed"))
	})
}

func TestProcessLogsTheFirstRepeatOfAHandler(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var logs lockedbuffer.Buffer
		var first firstAttempts
		_, err := b.open(logTo(&logs)).Process(t.Context(), payment(0), creditThen(func(tx *sql.Tx, m consume.Message) error {
			return execute(tx, choose(first.is(m), cutBeforeCommit, "SELECT 1"))
		}))
		require.NoError(t, err)
		require.Contains(t, logs.String(), "calling it again")
	})
}

func TestProcessRepeatsATransientErrorTenTimes(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		calls := 0
		_, err := b.open().Process(t.Context(), payment(0), creditThen(func(tx *sql.Tx, _ consume.Message) error {
			calls++
			return execute(tx, "DO $$ BEGIN RAISE deadlock_detected; END $$")
		}))
		require.ErrorContains(t, err, "40P01")
		require.Equal(t, consume.NotApplied, consume.OutcomeOf(err))
		require.Equal(t, 11, calls)
		b.requireBalances()
	})
}

// PostgreSQL raises the error that Citus reports for a worker that is down.
func TestProcessWaitsForACitusNode(t *testing.T) {
	const nodeDown = "DO $$ BEGIN RAISE connection_failure USING MESSAGE = " +
		"'connection to the remote node app@worker:5432 failed'; END $$"
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		calls := 0
		_, err := b.open().Process(t.Context(), payment(0), creditThen(func(tx *sql.Tx, _ consume.Message) error {
			calls++
			return execute(tx, choose(calls <= 11, nodeDown, "SELECT 1"))
		}))
		require.NoError(t, err)
		require.Equal(t, 12, calls)
		b.requireBalances(payment(0))
	})
}

func TestProcessWaitsForASynchronousStandby(t *testing.T) {
	onOwnServers(t, func(t *testing.T, b *bank, native bool) {
		j := b.joinPoolOf(4, native)
		j.bank.exec("CREATE TABLE probe (n integer)", "INSERT INTO probe VALUES (0)")
		j.consume(j.keys.Inbox, newQueue(payment(2)), giveUp)
		applied, stale := ordered(0, "order", 2), ordered(1, "order", 1)
		for _, c := range []struct {
			message consume.Message
			want    error
		}{
			{applied, nil}, {applied, nil}, {stale, consume.ErrStale}, {stale, consume.ErrStale},
			{consume.Message{Key: applied.Key}, consume.ErrConflict}, {payment(2), consume.ErrDead},
		} {
			var err error
			j.requireCommitWaits(func() error {
				_, err = j.process(c.message, func(ctx context.Context) error { return j.credit(ctx, 0) })
				return nil
			})
			require.ErrorIs(t, err, c.want)
		}
		j.requireBalances(applied)
	})
}

func TestProcessReturnsARejectedCommitAtOnce(t *testing.T) {
	// MariaDB defers no checks.
	onEach(t, []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.SQLite}, func(t *testing.T, b *bank) {
		b.exec("CREATE TABLE holds (account integer REFERENCES accounts (id) DEFERRABLE INITIALLY DEFERRED)")
		_, err := b.open().Process(t.Context(), payment(0), creditThen(func(tx *sql.Tx, _ consume.Message) error {
			return execute(tx, "INSERT INTO holds VALUES (99)")
		}))
		require.Error(t, err)
		require.Contains(t, strings.ToLower(err.Error()), "foreign key")
		require.Equal(t, 1, b.observed("unavailable"))
		b.requireBalances()
	})
}

func TestProcessReturnsAMissingTableAtOnce(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open()
		b.exec("DROP TABLE kvonce_inbox_messages")
		_, err := inbox.Process(t.Context(), payment(0), credit)
		requireFailure(t, err, consume.ErrInvalid, consume.NotApplied)
		require.Equal(t, 1, b.observed("invalid_option"))
	})
}

func TestProcessReturnsARejectedLoginAtOnce(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		b.exec("CREATE USER " + b.Name + " SUPERUSER")
		restricted := b.address
		restricted.Restricted = true
		db := b.connect(restricted)
		db.SetMaxIdleConns(0)
		inbox := b.openOn(db)
		b.exec("ALTER USER " + b.Name + " NOLOGIN")
		_, err := inbox.Process(t.Context(), payment(0), credit)
		requireFailure(t, err, consume.ErrNotAllowed, consume.NotApplied)
		require.Equal(t, 1, b.observed("not_allowed"))
	})
}

// A driver closes the connection of a cancelled statement, which must not look like an outage.
func TestProcessReturnsAHandlersTimeout(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		calls := 0
		inbox := b.open(sqlinbox.WithHandlerTimeout(20 * time.Millisecond))
		_, err := inbox.Process(t.Context(), payment(0), func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
			calls++
			_, err := credit(context.WithoutCancel(ctx), tx, m)
			for err == nil {
				_, err = tx.ExecContext(ctx, choose(b.Dialect == sqlinbox.Postgres, "SELECT pg_sleep(1)", "SELECT 1"))
			}
			return nil, err
		})
		requireFailure(t, err, context.DeadlineExceeded, consume.NotApplied)
		require.Equal(t, 1, calls)
		b.requireBalances()
	})
}

// t.Fatal in a handler ends its goroutine in this way.
func TestProcessRollsBackAHandlerThatExitsItsGoroutine(t *testing.T) {
	onEachWideJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		var exited atomic.Bool
		go func() {
			defer exited.Store(true)
			_, _ = j.process(payment(0), func(ctx context.Context) error {
				assert.NoError(t, j.credit(ctx, 0))
				runtime.Goexit()
				return nil
			})
		}()
		j.await("the end of the goroutine", exited.Load)
		j.requireBalances()
		require.Zero(t, j.rows("messages"))
	})
}

func TestProcessRollsBackANativeHandlerThatExitsItsGoroutine(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		inbox := b.openOn(b.openFromPool("pool_max_conns=1"))
		exit := kvpgx.Adapt(func(ctx context.Context, tx pgx.Tx, _ consume.Message) ([]byte, error) {
			assert.NoError(t, repositoryOfPgx(tx).credit(ctx, 0))
			runtime.Goexit()
			return nil, nil
		})
		var exited atomic.Bool
		go func() {
			defer exited.Store(true)
			_, _ = inbox.Process(t.Context(), payment(0), exit)
		}()
		b.await("the end of the goroutine", exited.Load)
		_, err := inbox.Process(t.Context(), payment(0), credit)
		require.NoError(t, err)
		b.requireBalances(payment(0))
	})
}

func TestProcessInAShutdown(t *testing.T) {
	onEachWideJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		inbox := j.keys.Inbox
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		_, err := inbox.Process(ctx, payment(0), withRepositories(func(ctx context.Context) error {
			err := j.credit(ctx, 0)
			shutDown()
			<-ctx.Done()
			return err
		}))
		require.NoError(t, err, "a handler that succeeds is committed")

		for _, m := range payments(2) { // The first is a duplicate.
			_, err = inbox.Process(ctx, m, credit)
			requireFailure(t, err, context.Canceled, consume.NotApplied)
		}
		j.requireBalances(payment(0))
	})
}

func TestProcessStartsNoHandlerAfterAClaimThatOutlastsItsContext(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, rival := b.open(), b.begin()
		_, err := inbox.Once(t.Context(), rival, payment(0), credit)
		require.NoError(t, err)
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		done := processInBackground(ctx, inbox, payment(0), withRepositories(func(context.Context) error {
			t.Error("the handler has started")
			return nil
		}))
		b.awaitBlocked("messages")
		shutDown()
		require.NoError(t, rival.Rollback())
		requireFailure(t, <-done, context.Canceled, consume.NotApplied)
		require.Zero(t, b.rows("messages"))
	})
}

func TestProcessWaitsUntilItsContextEnds(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		impatient := b.address
		impatient.Impatient = true
		inbox, rival := b.openOn(b.connect(impatient)), b.begin()
		_, err := b.open().Once(t.Context(), rival, payment(0), credit)
		require.NoError(t, err)
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		done := processInBackground(ctx, inbox, payment(0), credit)
		// A handler would get 11 attempts. The quick run has only SQLite, and no time for as many.
		attempts := 12
		if b.Dialect == sqlinbox.SQLite {
			attempts = 3
		}
		b.await("lock timeouts", func() bool { return b.observed("unavailable") >= attempts || len(done) > 0 })
		shutDown()
		err = <-done
		requireFailure(t, err, context.Canceled, consume.NotApplied)
		require.ErrorIs(t, err, consume.ErrUnavailable)
	})
}

// In an errgroup, one worker's error becomes the cause of the other workers' contexts.
func TestProcessDoesNotReportTheVerdictOfAnotherMessage(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		_, err := b.open().Process(t.Context(), ordered(0, "order", 2), credit)
		require.NoError(t, err)
		_, stale := b.open().Process(t.Context(), ordered(1, "order", 1), credit)
		require.ErrorIs(t, stale, consume.ErrStale)

		ctx, stopGroup := context.WithCancelCause(t.Context())
		defer stopGroup(nil)
		inbox := b.open(sqlinbox.WithObserver(func(consume.Decision) { stopGroup(stale) }))
		cut := creditThen(func(tx *sql.Tx, _ consume.Message) error { return execute(tx, cutBeforeCommit) })
		for _, when := range []string{"while it waits", "before it starts"} {
			_, err = inbox.Process(ctx, payment(2), cut)
			require.ErrorIs(t, err, context.Canceled, when)
			require.NotErrorIs(t, err, consume.ErrStale, when)
		}
		b.requireBalances(payment(0))
	})
}
