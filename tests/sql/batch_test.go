package integration

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// creditAll credits each message, in the order of the accounts, and then calls after.
func creditAll(after func(context.Context, *sql.Tx, []consume.Message) error) sqlinbox.BatchHandler {
	return func(ctx context.Context, tx *sql.Tx, messages []consume.Message) (_ map[string][]byte, err error) {
		slices.SortFunc(messages, func(a, b consume.Message) int { return cmp.Compare(a.Body[0], b.Body[0]) })
		results := map[string][]byte{}
		for _, m := range messages {
			if results[m.Key], err = credit(ctx, tx, m); err != nil {
				return nil, err
			}
		}
		if after == nil {
			return results, nil
		}
		return results, after(ctx, tx, messages)
	}
}

func hasKey(messages []consume.Message, m consume.Message) bool {
	return slices.ContainsFunc(messages, func(other consume.Message) bool { return other.Key == m.Key })
}

func (b *bank) startBatches(inbox *sqlinbox.Inbox, source consume.Source, h sqlinbox.BatchHandler, options ...consume.RunOption) func() {
	ctx, cancel := context.WithCancel(b.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(b.t, inbox.RunBatch(ctx, source, h, options...)) })
	stop := func() {
		cancel()
		running.Wait()
	}
	b.t.Cleanup(stop)
	return stop
}

// gatedQueue delivers its messages as one batch. An earlier message keeps the turn until they have had
// time to gather. On a stalled machine they may still form several batches, so callers that need a
// large batch check its size.
type gatedQueue struct {
	*queue
	gate            consume.Message
	entered, passed chan struct{}
	largest         atomic.Int64
}

var gates atomic.Int64

func (b *bank) startTogether(inbox *sqlinbox.Inbox, h sqlinbox.BatchHandler, envelopes ...consume.Envelope) (*gatedQueue, func()) {
	q := &gatedQueue{queue: newQueue(), gate: consume.Message{Key: fmt.Sprint("gate-", gates.Add(1))},
		entered: make(chan struct{}), passed: make(chan struct{})}
	q.publish(q.gate)
	stop := b.startBatches(inbox, q, func(ctx context.Context, tx *sql.Tx, messages []consume.Message) (map[string][]byte, error) {
		if hasKey(messages, q.gate) {
			close(q.entered)
			<-q.passed
			return nil, nil
		}
		q.largest.Store(max(q.largest.Load(), int64(len(messages))))
		return h(ctx, tx, messages)
	})
	<-q.entered
	for _, e := range envelopes {
		q.publishEnvelope(e)
	}
	b.await("the deliveries", func() bool { return len(q.waiting) == 0 })
	time.Sleep(300 * time.Millisecond)
	close(q.passed)
	return q, stop
}

func (b *bank) consumeTogether(inbox *sqlinbox.Inbox, h sqlinbox.BatchHandler, messages ...consume.Message) *gatedQueue {
	b.t.Helper()
	q, stop := b.startTogether(inbox, h, envelopesOf(messages)...)
	defer stop()
	b.await("the acknowledgements", q.drained)
	return q
}

func envelopesOf(messages []consume.Message) (list []consume.Envelope) {
	for _, m := range messages {
		list = append(list, consume.Envelope{Message: m})
	}
	return list
}

func TestRunBatchAppliesEachMessageOnceBesideOtherWorkers(t *testing.T) {
	t.Parallel()
	for _, level := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
		t.Run(level.String(), func(t *testing.T) {
			onEach(t, allDialects, func(t *testing.T, b *bank) {
				messages := payments(100)
				reversed := slices.Clone(messages)
				slices.Reverse(reversed)
				queues := []*queue{newQueue(messages...), newQueue(reversed...), newQueue(messages...)}
				open := func() *sqlinbox.Inbox { return b.openOn(b.connect(b.address), sqlinbox.WithIsolation(level)) }
				few := consume.WithConcurrency(3)
				if b.Dialect == sqlinbox.Postgres {
					few = consume.WithConcurrency(20)
				}
				b.startBatches(open(), queues[0], creditAll(nil), few)
				b.startBatches(open(), queues[1], creditAll(nil), few)
				b.start(open(), queues[2], credit, consume.WithConcurrency(3))
				for _, q := range queues {
					b.await("the acknowledgements", q.drained)
					requireDeadLetters(t, q)
				}
				b.requireBalances(messages...)
				require.Equal(t, []int{100, 200}, []int{b.observed("processed"), b.observed("duplicate")})
			})
		})
	}
}

// The rows must be those of Run, because workers of other versions and languages read them.
func TestRunBatchDecidesLikeRun(t *testing.T) {
	skipWithoutDatabase(t, onlyPostgres)
	for _, mode := range []string{"cache_statement", "exec", "simple_protocol"} {
		t.Run(mode, func(t *testing.T) {
			onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
				awkward := consume.Message{Key: "NULL,\"{\\x}' \x00\xff", Body: payment(20).Body, Entity: "},\\", Sequence: 1 << 63}
				conflict, twin := payment(1), payment(10)
				conflict.Body, twin.Entity = payment(30).Body, ""
				earlier := []consume.Message{payment(0), payment(1), ordered(2, "a", 5), ordered(3, "zero", 0)}
				later := []consume.Message{payment(0), conflict, ordered(6, "a", 4), ordered(7, "zero", 0), ordered(8, "b", 1),
					payment(4), payment(5), payment(9), payment(10), twin, awkward}
				var tables [][][]string
				var reasons [][]string
				for _, batches := range []bool{false, true} {
					b.exec("TRUNCATE kvonce_inbox_messages, kvonce_inbox_entities", "UPDATE accounts SET balance = 0")
					inbox := b.openOn(b.openFromPool("default_query_exec_mode=" + mode))
					b.consume(inbox, newQueue(earlier...), credit)
					b.consume(inbox, newQueue(payment(4), payment(5)), giveUp)
					require.NoError(t, inbox.Retry(t.Context(), payment(5).Key))
					_, err := inbox.ImportKeys(t.Context(), []string{payment(9).Key}, inboxfile.ImportOptions{})
					require.NoError(t, err)
					var q *queue
					if batches {
						q = b.consumeTogether(inbox, creditAll(nil), later...).queue
					} else {
						q = b.consume(inbox, newQueue(later...), credit)
					}
					b.requireBalances(append(earlier, payment(5), payment(8), payment(10), awkward)...)
					tables = append(tables, slices.Concat(
						b.table(`SELECT id, consumer, message_key, fingerprint, state, result, round((expires_at / 1000 -
							extract(epoch FROM now())) / 86400) FROM kvonce_inbox_messages WHERE message_key NOT LIKE 'gate-%' ORDER BY id`),
						b.table(`SELECT id, consumer, entity, last_sequence, round(least(expires_at / 1000 -
							extract(epoch FROM now()), 1e9) / 86400) FROM kvonce_inbox_entities ORDER BY id`)))
					var letters []string
					for _, letter := range q.deadLetters() {
						letters = append(letters, fmt.Sprint(letter.Key, letter.reason))
					}
					reasons = append(reasons, slices.Sorted(slices.Values(letters)))
				}
				require.Equal(t, tables[0], tables[1])
				require.Len(t, reasons[0], 3)
				require.Equal(t, reasons[0], reasons[1])
			})
		})
	}
}

func TestFailedBatchCountsOnlyAgainstTheMessageThatCausesIt(t *testing.T) {
	skipWithoutDatabase(t, onlyPostgres)
	t.Parallel()
	for name, fail := range map[string]func(context.Context, *sql.Tx) error{
		"error":    func(context.Context, *sql.Tx) error { return errors.New("failed") },
		"give up":  func(context.Context, *sql.Tx) error { return consume.GiveUp(errors.New("malformed")) },
		"panic":    func(context.Context, *sql.Tx) error { panic("bug") },
		"rollback": func(_ context.Context, tx *sql.Tx) error { return tx.Rollback() },
		"ignored":  func(_ context.Context, tx *sql.Tx) error { _ = execute(tx, "SELECT 1/0"); return nil },
		"commit fails": func(_ context.Context, tx *sql.Tx) error {
			return execute(tx, "INSERT INTO deferred VALUES (1), (1)")
		},
	} {
		t.Run(name, func(t *testing.T) {
			onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
				b.exec("CREATE TABLE deferred (n integer UNIQUE DEFERRABLE INITIALLY DEFERRED)")
				messages, bad := payments(20), payment(99)
				q := b.consumeTogether(b.open(noFailures), creditAll(func(ctx context.Context, tx *sql.Tx, batch []consume.Message) error {
					if !hasKey(batch, bad) {
						return nil
					}
					clear(batch[0].Body)
					return fail(ctx, tx)
				}), slices.Insert(slices.Clone(messages), 7, bad)...)
				require.Greater(t, q.largest.Load(), int64(1))
				requireDeadLetters(t, q.queue, consume.ErrDead)
				b.requireBalances(messages...)
				require.Zero(t, b.rows("failures"))
			})
		})
	}
}

// A connection keeps the plan that it made for a new table, however large the table becomes.
func TestBatchDoesNotScanANewTable(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		const scans = "pg_stat_get_xact_numscans('kvonce_inbox_messages'::regclass)"
		b.exec("CREATE TABLE probe (scans bigint)", "CREATE TABLE added (scans bigint)",
			`CREATE FUNCTION count_scans() RETURNS trigger LANGUAGE plpgsql AS
				$$ BEGIN INSERT INTO added VALUES (`+scans+` - NEW.scans); RETURN NULL; END $$`,
			`CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON probe DEFERRABLE INITIALLY DEFERRED
				FOR EACH ROW EXECUTE FUNCTION count_scans()`)
		q := b.consumeTogether(b.open(), creditAll(func(_ context.Context, tx *sql.Tx, _ []consume.Message) error {
			return execute(tx, "INSERT INTO probe SELECT "+scans)
		}), payments(50)...)
		require.Greater(t, q.largest.Load(), int64(1))
		require.Zero(t, b.number("SELECT SUM(scans) FROM added"))
	})
}

func TestBatchThatTimesOutIsNotHalved(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		var timeouts atomic.Int64
		h := func(ctx context.Context, tx *sql.Tx, batch []consume.Message) (map[string][]byte, error) {
			if !hasKey(batch, payment(0)) {
				return creditAll(nil)(context.WithoutCancel(ctx), tx, batch)
			}
			<-ctx.Done()
			timeouts.Add(1)
			return nil, ctx.Err()
		}
		q := b.consumeTogether(b.open(noFailures, sqlinbox.WithHandlerTimeout(100*time.Millisecond)), h, payments(16)...)
		requireDeadLetters(t, q.queue, context.DeadlineExceeded)
		b.requireBalances(payments(16)[1:]...)
		require.LessOrEqual(t, timeouts.Load(), int64(2))
	})
}

func TestHalvingABatchHasATimeLimit(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		var batches atomic.Int64
		b.consumeTogether(b.open(), func(_ context.Context, _ *sql.Tx, batch []consume.Message) (map[string][]byte, error) {
			if len(batch) > 1 {
				batches.Add(1)
				time.Sleep(400 * time.Millisecond)
			}
			return nil, consume.GiveUp(errors.New("malformed"))
		}, payments(32)...)
		require.Positive(t, batches.Load())
		require.Less(t, batches.Load(), int64(16), "halving down to single messages takes 31")
	})
}

func TestRollbackStatementIsReportedAndNotRepeatedInEachHalf(t *testing.T) {
	skipWithoutDatabase(t, onlyPostgres)
	t.Parallel()
	for name, result := range map[string]error{"success": nil, "error": errors.New("failed")} {
		t.Run(name, func(t *testing.T) {
			onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
				var log lockedbuffer.Buffer
				var batches atomic.Int64
				inbox := b.open(noFailures, sqlinbox.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
				q := b.consumeTogether(inbox, creditAll(func(_ context.Context, tx *sql.Tx, batch []consume.Message) error {
					if !hasKey(batch, payment(15)) {
						return nil
					}
					batches.Add(min(1, int64(len(batch)-1)))
					return errors.Join(execute(tx, "ROLLBACK"), result)
				}), payments(16)...)
				requireDeadLetters(t, q.queue, consume.ErrDead)
				b.requireBalances(payments(15)...)
				require.EqualValues(t, 1, batches.Load())
				require.Regexp(t, `ERROR.*ROLLBACK statement.*payment-15`, log.String())
			})
		})
	}
}

func TestBatchDoesNotCommitAfterItsTimeout(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		h := func(ctx context.Context, tx *sql.Tx, batch []consume.Message) (map[string][]byte, error) {
			if len(batch) == 1 {
				return creditAll(nil)(context.WithoutCancel(ctx), tx, batch)
			}
			<-ctx.Done()
			return nil, nil // as if it had ignored the errors of its statements
		}
		q := b.consumeTogether(b.open(sqlinbox.WithHandlerTimeout(100*time.Millisecond)), h, payments(8)...)
		require.Greater(t, q.largest.Load(), int64(1))
		b.requireBalances(payments(8)...)
	})
}

func TestStaleMessageOfAFailedBatchIsLoggedOnce(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		var log lockedbuffer.Buffer
		inbox := b.open(sqlinbox.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		b.consume(inbox, newQueue(ordered(20, "a", 5)), credit)
		b.consumeTogether(inbox, creditAll(func(_ context.Context, _ *sql.Tx, batch []consume.Message) error {
			if hasKey(batch, payment(0)) {
				return consume.GiveUp(errors.New("malformed"))
			}
			return nil
		}), append(payments(8), ordered(21, "a", 4))...)
		require.Equal(t, 1, strings.Count(log.String(), "dropped a stale message"))
	})
}

func TestBatchResultsNeedTheKeyOfAMessage(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		inbox := b.open(noFailures)
		q := b.consumeTogether(inbox, func(ctx context.Context, tx *sql.Tx, batch []consume.Message) (map[string][]byte, error) {
			results, err := creditAll(nil)(ctx, tx, batch)
			if hasKey(batch, payment(0)) {
				results["an order's ID"] = nil
			}
			if hasKey(batch, payment(1)) {
				results[payment(1).Key] = make([]byte, sqlinbox.MaxResultBytes+1)
			}
			return results, err
		}, payments(6)...)
		require.Len(t, q.deadLetters(), 2)
		require.Contains(t, fmt.Sprint(q.deadLetters()[0].reason, q.deadLetters()[1].reason), "not the Key")
		b.requireBalances(payments(6)[2:]...)
		receipt, err := b.once(inbox, payment(3), creditAll(nil).Single())
		require.NoError(t, err)
		require.Equal(t, consume.Receipt{Duplicate: true, Result: []byte("credited payment-3")}, receipt)
	})
}

func TestLargeResultsOfABatchUseSeveralStatements(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		const size = sqlinbox.MaxResultBytes / 2
		b.consumeTogether(b.open(), func(_ context.Context, _ *sql.Tx, batch []consume.Message) (map[string][]byte, error) {
			results := map[string][]byte{}
			for _, m := range batch {
				results[m.Key] = append(make([]byte, size), m.Key...)
			}
			return results, nil
		}, payments(7)...)
		require.EqualValues(t, 7, b.number(fmt.Sprintf(
			"SELECT COUNT(*) FROM kvonce_inbox_messages WHERE state = 'done' AND substr(result, %d) = message_key", size+1)))
		// A row's xmin and cmin identify the statement that wrote it.
		require.LessOrEqual(t, b.number(`SELECT MAX(n) FROM (SELECT COUNT(*) AS n FROM kvonce_inbox_messages
			GROUP BY xmin::text, cmin::text) AS statements`), int64(2))
	})
}

func TestUnknownCommitOfABatchIsSettledByItsKeys(t *testing.T) {
	skipWithoutDatabase(t, onlyPostgres)
	t.Parallel()
	for _, cut := range []string{cutBeforeCommit, cutAfterCommit} {
		t.Run(cut, func(t *testing.T) {
			onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
				var size atomic.Int64
				q := b.consumeTogether(b.open(noFailures), creditAll(func(_ context.Context, tx *sql.Tx, batch []consume.Message) error {
					if len(batch) > 1 && size.CompareAndSwap(0, int64(len(batch))) {
						return execute(tx, cut)
					}
					return nil
				}), payments(10)...)
				require.Positive(t, size.Load())
				requireDeadLetters(t, q.queue)
				b.requireBalances(payments(10)...)
				require.Equal(t, cut == cutAfterCommit, b.observed("duplicate") == int(size.Load()))
			})
		})
	}
}

func TestBatchHandlerThatCommitsMakesItsMessagesUncertain(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		h := creditAll(func(_ context.Context, tx *sql.Tx, _ []consume.Message) error { return tx.Commit() })
		q := b.consumeTogether(b.open(), h, payments(3)...)
		requireDeadLetters(t, q.queue, consume.ErrUncertain, consume.ErrUncertain, consume.ErrUncertain)
		b.requireBalances(payments(3)...)
	})
}

func TestBatchOfDuplicatesWaitsForTheStandby(t *testing.T) {
	t.Parallel()
	b := ownBank(t, sqlinbox.Postgres)
	b.exec("CREATE TABLE probe (n integer)", "INSERT INTO probe VALUES (0)")
	inbox, messages := b.open(), payments(20)
	b.consume(inbox, newQueue(messages...), credit)
	server := synchronous[sqlinbox.Postgres]
	b.exec(server.require...)
	defer b.exec(server.ignore...)
	b.awaitSynchronousCommits()
	q, _ := b.startTogether(inbox, creditAll(nil), envelopesOf(messages)...)
	// Every commit waits, so each message is either in the gate's turn or in a waiting transaction.
	b.await("the claims", func() bool {
		return b.number(`SELECT COUNT(*) FROM (SELECT FROM kvonce_inbox_messages FOR UPDATE SKIP LOCKED) AS free
			WHERE set_config('synchronous_commit', 'local', true) <> ''`) == 0
	})
	b.await("the commits", func() bool { return b.number(server.waitingCommits+" AND query = 'commit'") > 1 })
	require.Zero(t, b.observed("duplicate"))
	b.exec(server.ignore...)
	b.await("the acknowledgements", q.drained)
	require.Equal(t, 20, b.observed("duplicate"))
	b.requireBalances(messages...)
}

func TestBatchSkipsAMessageThatTheBrokerTookBackDuringTheClaim(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		inbox, rival, envelopes := b.open(), b.begin(), envelopesOf(payments(5))
		_, err := inbox.Once(t.Context(), rival, payment(0), func(context.Context, *sql.Tx, consume.Message) ([]byte, error) { return nil, nil })
		require.NoError(t, err)
		ownership, revoke := context.WithCancel(t.Context())
		envelopes[0].Ownership = ownership
		q, _ := b.startTogether(inbox, creditAll(nil), envelopes...)
		b.awaitBlocked("messages")
		revoke()
		require.NoError(t, rival.Rollback())
		b.await("the settlements", func() bool { q.mu.Lock(); defer q.mu.Unlock(); return q.acked == 5 && q.released == 1 })
		b.requireBalances(payments(5)[1:]...)
	})
}

func TestRunBatchKeepsTheOrderOfEachKeyThroughFailures(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		b.exec("CREATE TABLE applied (position serial, account bigint, amount bigint)")
		q, first := newQueue(), new(firstAttempts)
		for i, m := range payments(400) {
			q.publishEnvelope(consume.Envelope{Message: m, OrderKey: fmt.Sprint(i % accounts)})
		}
		b.startBatches(b.open(), q, creditAll(func(_ context.Context, tx *sql.Tx, batch []consume.Message) (err error) {
			for _, m := range batch {
				account, amount := parse(m)
				err = errors.Join(err, execute(tx, fmt.Sprintf("INSERT INTO applied VALUES (DEFAULT, %d, %d)", account, amount)))
				if amount%7 == 0 && (len(batch) > 1 || first.is(m)) {
					err = errors.New("failed")
				}
			}
			return err
		}))
		b.await("the acknowledgements", q.drained)
		b.requireBalances(payments(400)...)
		require.Zero(t, b.number(`SELECT COUNT(*) FROM (SELECT amount - lag(amount) OVER (PARTITION BY account ORDER BY position)
			AS step FROM applied) AS steps WHERE step < 0`))
	})
}

func TestHungBatchDoesNotStopLaterMessages(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		q, resume := newQueue(payment(0)), make(chan struct{})
		var hung atomic.Bool
		b.startBatches(b.open(), q, creditAll(func(_ context.Context, _ *sql.Tx, batch []consume.Message) error {
			if hasKey(batch, payment(0)) {
				hung.Store(true)
				<-resume
			}
			return nil
		}))
		defer close(resume)
		b.await("the handler", hung.Load)
		q.publish(payments(accounts)[1:]...)
		b.await("the later messages", func() bool { return b.observed("processed") == accounts-1 })
	})
}

func TestHungMessageReleasesItsBatchWithoutAHandlerTimeout(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		resume := make(chan struct{})
		h := func(ctx context.Context, tx *sql.Tx, batch []consume.Message) (map[string][]byte, error) {
			if hasKey(batch, payment(0)) {
				select {
				case <-ctx.Done():
					return nil, ctx.Err()
				case <-resume:
				}
			}
			return creditAll(nil)(ctx, tx, batch)
		}
		q, _ := b.startTogether(b.open(noFailures), h, envelopesOf(payments(10))...)
		b.await("the other messages and the gate", func() bool { return b.observed("processed") == 10 })
		close(resume)
		b.await("the acknowledgements", q.drained)
		b.requireBalances(payments(10)...)
	})
}

func TestLockedKeyDoesNotBlockItsBatch(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		inbox, rival := b.open(), b.begin()
		_, err := inbox.Once(t.Context(), rival, payment(0), credit)
		require.NoError(t, err)
		q, _ := b.startTogether(inbox, creditAll(nil), envelopesOf(payments(accounts))...)
		b.await("the other messages and the gate", func() bool { return b.observed("processed") == 1+accounts })
		require.NoError(t, rival.Commit())
		b.await("the acknowledgements", q.drained)
		b.requireBalances(payments(accounts)...)
	})
}

func TestHungRetriesLeaveConnectionsToNewMessages(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		q, first, resume := newQueue(payments(40)...), new(firstAttempts), make(chan struct{})
		var failed, hung atomic.Int64
		healthy := payment(100)
		h := func(_ context.Context, _ *sql.Tx, batch []consume.Message) (map[string][]byte, error) {
			switch {
			case len(batch) > 1:
			case hasKey(batch, healthy):
				return nil, nil
			case first.is(batch[0]):
				failed.Add(1)
			default:
				hung.Add(1)
				<-resume
			}
			return nil, consume.RetryLater(errors.New("down"))
		}
		b.startBatches(b.open(), q, h, consume.WithBreaker(0))
		defer close(resume)
		b.await("the retries", func() bool { return failed.Load() == 40 && hung.Load() >= 8 })
		q.publish(healthy)
		b.await("the new message", func() bool { return b.observed("processed") == 1 })
	})
}

func TestRunBatchUsesNoMoreConnectionsThanRun(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		db, q := b.connect(b.address), newQueue()
		q.redelivered = true
		q.publish(payments(100)...)
		var most atomic.Int64
		b.startBatches(b.openOn(db), q, creditAll(func(_ context.Context, _ *sql.Tx, batch []consume.Message) error {
			assert.Len(t, batch, 1, "a redelivery runs alone")
			most.Store(max(most.Load(), int64(db.Stats().InUse)))
			return nil
		}))
		b.await("the acknowledgements", q.drained)
		b.requireBalances(payments(100)...)
		require.LessOrEqual(t, most.Load(), int64(16+1), "cleanup has one more")
	})
}

func TestDeadlockedBatchNamesTheRemedy(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		var log lockedbuffer.Buffer
		inbox := b.open(noFailures, sqlinbox.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		q := b.consumeTogether(inbox, creditAll(func(_ context.Context, tx *sql.Tx, batch []consume.Message) error {
			if len(batch) == 1 {
				return nil
			}
			return execute(tx, "DO $$ BEGIN RAISE deadlock_detected; END $$")
		}), payments(5)...)
		requireDeadLetters(t, q.queue)
		b.requireBalances(payments(5)...)
		require.Equal(t, 1, strings.Count(log.String(), "lock rows in the same order"))
	})
}

func TestRetryAfterASerializationFailureWaitsForTheRunningBatch(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		q, rivalStarted, retried := newQueue(payment(0)), make(chan struct{}), make(chan struct{})
		var failed atomic.Bool
		var retriedAt time.Time
		await := func(event <-chan struct{}) {
			select {
			case <-event:
			case <-t.Context().Done():
			}
		}
		b.startBatches(b.open(noFailures), q, creditAll(func(_ context.Context, tx *sql.Tx, batch []consume.Message) error {
			switch {
			case hasKey(batch, payment(2)):
				close(rivalStarted)
				await(retried)
			case hasKey(batch, payment(1)) && !failed.Swap(true):
				q.publish(payment(2))
				await(rivalStarted)
				return execute(tx, "DO $$ BEGIN RAISE serialization_failure; END $$")
			case hasKey(batch, payment(1)):
				retriedAt = time.Now()
				close(retried)
			}
			return nil
		}))
		b.await("the first message", q.drained)
		start := time.Now()
		q.publish(payment(1))
		b.await("all messages", func() bool { return b.observed("processed") == 3 })
		// The first attempt and then its rival each keep the turn for their whole second.
		require.GreaterOrEqual(t, retriedAt.Sub(start), 2*time.Second)
		b.requireBalances(payments(3)...)
	})
}

func TestPgxBatchesAddEventsInTheirTransaction(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		db, first := b.openFromPool(), new(firstAttempts)
		outbox := b.openOutboxOn(db, "events")
		one := pgxCredit(outbox, func(_ pgx.Tx, m consume.Message) error {
			if m.Key == payment(3).Key && first.is(m) {
				return errors.New("failed")
			}
			return nil
		})
		b.consumeTogether(b.openOn(db), kvpgx.AdaptBatch(func(ctx context.Context, tx pgx.Tx, batch []consume.Message) (map[string][]byte, error) {
			for _, m := range batch {
				if _, err := one(ctx, tx, m); err != nil {
					return nil, err
				}
			}
			return nil, nil
		}), payments(accounts)...)
		b.requireBalances(payments(accounts)...)
		b.awaitStatus(outbox, accounts, 0)
	})
}
