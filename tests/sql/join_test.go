package integration

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

var errDeclined = errors.New("declined")

const allAccounts = "SELECT id FROM accounts ORDER BY id"

func TestJoinedStatementsCommitWithTheirRequest(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		failing := j.serve(j.keys.Wrap(responding(func(ctx context.Context) error {
			return cmp.Or(j.credit(ctx, 0), j.open(ctx, 1).commit(), errDeclined)
		})))
		require.Equal(t, 400, failing.post(payment(0)).status)
		j.requireBalances()

		e := j.serve(j.keys.Wrap(responding(func(ctx context.Context) error { return j.credit(ctx, 0) })))
		require.Equal(t, []reply{created, replayed}, []reply{e.post(payment(0)), e.post(payment(0))})
		require.Empty(t, e.logs.String())
		j.requireBalances(payment(0))
	})
}

func TestJoinUsesThePoolForSafeAndSkippedRequests(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.keys.Skip = func(r *http.Request) bool { return r.Method == http.MethodPatch }
		e := j.serve(j.keys.Wrap(responding(func(ctx context.Context) error {
			return cmp.Or(j.credit(ctx, 0), j.open(ctx, 1).commit(), j.open(ctx, 2).rollback(), errDeclined)
		})))
		for _, method := range []string{http.MethodGet, http.MethodPatch} {
			require.Equal(t, "declined\n", e.send(t.Context(), method, payment(0)).body)
		}
		j.requireBalances(payment(0), payment(0), payment(1), payment(1))
	})
}

func TestJoinFindsItsOwnPoolAmongNestedMountings(t *testing.T) {
	onEachJoin(t, serverDialects, func(t *testing.T, j *joinedBank) {
		elsewhere := j.otherBank(j.Dialect)
		other, unmounted := j.join(j.native != nil), elsewhere.join(j.native != nil)
		webhook := j.keys
		webhook.KeyFunc = keyFromBody
		handler := other.keys.Wrap(webhook.Wrap(responding(func(ctx context.Context) error {
			return cmp.Or(j.credit(ctx, 0), other.credit(ctx, 1), unmounted.credit(ctx, 2))
		})))
		e := j.serve(j.keys.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			handler.ServeHTTP(w, r)
			panic(http.ErrAbortHandler)
		})))
		require.Zero(t, e.putWithoutKey(payment(0)))
		j.requireBalances(payment(1))
		elsewhere.requireBalances(payment(2))
	})
}

// nestedLoop reads all accounts, and runs a query and a write for the first two.
func nestedLoop(ctx context.Context, r *repository) error {
	seen := 0
	err := r.each(ctx, allAccounts, func(id string) error {
		if seen++; seen > 2 {
			return nil
		}
		inner, err := r.read(ctx, allAccounts)
		if err == nil && (len(inner) != accounts || id != fmt.Sprint(seen-1)) {
			err = fmt.Errorf("row %s, inner rows %v", id, inner)
		}
		return cmp.Or(err, r.credit(ctx, seen-1))
	})
	if err == nil && seen != accounts {
		err = fmt.Errorf("%d rows", seen)
	}
	return err
}

func parallelReads(ctx context.Context, r *repository) error {
	group, ctx := errgroup.WithContext(ctx)
	for range 30 {
		group.Go(func() error {
			ids, err := r.read(ctx, allAccounts)
			if err == nil && len(ids) != accounts {
				err = fmt.Errorf("rows %v", ids)
			}
			return err
		})
	}
	return group.Wait()
}

func TestNestedQueriesAndGoroutinesShareTheTransaction(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			tx := repositoryOfSQL(sqlidempotent.Tx(ctx))
			var group errgroup.Group
			for _, r := range []*repository{j.repository, tx} {
				group.Go(func() error { return cmp.Or(nestedLoop(ctx, r), parallelReads(ctx, r)) })
			}
			return group.Wait()
		})
		j.requireBalances(append(payments(2), payments(2)...)...)
	})
}

func TestJoinStreamsAnyResultButLimitsWhatItBuffers(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		megabyte := choose(j.Dialect == sqlinbox.SQLite, "hex(zeroblob(500000))", "repeat('x', 1000000)")
		query := "SELECT " + megabyte + " FROM accounts a, accounts b WHERE a.id < 5"
		j.requireCommit(func(ctx context.Context) error {
			rows := 0
			err := j.each(ctx, query, func(string) error {
				switch rows++; rows {
				case 1:
					if _, err := j.read(ctx, allAccounts); j.Dialect == sqlinbox.SQLite {
						assert.NoError(t, err)
					} else {
						assert.ErrorContains(t, err, "more than 32 MiB")
					}
				case 20:
					return j.credit(ctx, 1)
				}
				return nil
			})
			assert.Equal(t, 5*accounts, rows)
			return err
		})
		j.requireBalances(payment(1))
	})
}

func TestCancelledStatementDoesNotFailItsRequestAtOnce(t *testing.T) {
	onEachJoin(t, onlyPostgres, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			brief, cancel := context.WithCancel(ctx)
			defer cancel()
			// The rows exceed the driver's buffer, yet a busy machine reads them within the second that they get.
			const query = "SELECT repeat('x', 10000) FROM generate_series(1, 50)"
			_ = j.each(brief, query, func(string) error { cancel(); return nil })
			assert.ErrorIs(t, j.credit(brief, 1), context.Canceled)
			return j.credit(ctx, 0)
		})
		got, _ := j.request(func(ctx context.Context) error {
			brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			defer cancel()
			return j.repository.exec(brief, "SELECT pg_sleep(600)")
		})
		require.Contains(t, got.body, "deadline exceeded")
		j.requireBalances(payment(0))
	})
}

func TestJoinedStatementNeverFallsThroughAfterAFailure(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		got, _ := j.request(func(ctx context.Context) error {
			assert.ErrorIs(t, j.repository.exec(ctx, "-- undo\nROLLBACK"), sql.ErrTxDone)
			assert.Error(t, j.credit(ctx, 0))
			return nil
		})
		require.Equal(t, 503, got.status)

		j.keys.Timeout = 200 * time.Millisecond
		got, _ = j.request(func(ctx context.Context) error {
			_ = j.credit(ctx, 0)
			<-ctx.Done()
			// The deadline has freed both the row lock and the only connection.
			assert.NoError(t, j.credit(context.Background(), 0))
			assert.ErrorContains(t, j.credit(context.WithoutCancel(ctx), 1), "did not commit")
			return nil
		})
		require.Equal(t, 503, got.status)
		j.requireBalances(payment(0))
	})
}

func TestDetachedStatementFollowsTheOutcome(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		// The inner handler returns long before the commit, which the outer one decides.
		inner := j.keys
		inner.KeyFunc = keyFromBody
		for i, commits := range []bool{false, true} {
			result := make(chan error, 1)
			var detached context.Context
			keep := inner.Wrap(responding(func(ctx context.Context) error {
				detached = context.WithoutCancel(ctx)
				return nil
			}))
			j.serve(j.keys.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				keep.ServeHTTP(w, r)
				go func() { result <- j.credit(detached, i) }()
				brief, cancel := context.WithTimeout(detached, 50*time.Millisecond)
				defer cancel()
				assert.ErrorIs(t, j.credit(brief, 5), context.DeadlineExceeded)
				if !commits {
					panic(http.ErrAbortHandler)
				}
			}))).putWithoutKey(payment(i))
			require.Equal(t, commits, <-result == nil)
			require.Equal(t, commits, j.credit(detached, 2) == nil)
		}
		j.requireBalances(payment(1), payment(2))
	})
}

func TestAfterCommitCallbackUsesThePool(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			sqlidempotent.AfterCommit(ctx, func(ctx context.Context) { assert.NoError(t, j.open(ctx, 1).commit()) })
			return j.credit(ctx, 0)
		})
		j.requireBalances(payments(2)...)
	})
}

func TestJoinServesMessageHandlers(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		var failed sync.Map
		apply := func(ctx context.Context, m consume.Message) error {
			account, _ := parse(m)
			err := cmp.Or(j.open(ctx, int(account)).commit(), j.open(ctx, 7).rollback())
			if _, retried := failed.LoadOrStore(m.Key, true); !retried {
				return errDeclined
			}
			return err
		}
		j.consume(j.keys.Inbox, newQueue(payment(0), payment(0), payment(1)),
			func(ctx context.Context, _ *sql.Tx, m consume.Message) ([]byte, error) { return nil, apply(ctx, m) })

		q := newQueue(payments(5)...)
		ctx, stop := context.WithCancel(t.Context())
		var worker errgroup.Group
		worker.Go(func() error {
			return j.keys.Inbox.RunBatch(ctx, q, func(ctx context.Context, _ *sql.Tx, messages []consume.Message) (
				_ map[string][]byte, err error) {
				for _, m := range messages {
					err = cmp.Or(err, apply(ctx, m))
				}
				return nil, err
			})
		})
		j.await("the acknowledgements", q.drained)
		stop()
		require.NoError(t, worker.Wait())
		j.requireBalances(payments(5)...)
	})
}

func TestInboxAndOutboxCanBeOpenedOnAJoinedPool(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		db := b.closing(sqlidempotent.Join(b.closing(sqlidempotent.Join(b.poolOf(1)))))
		outbox := b.openOutboxOn(db, "events")
		for _, result := range []error{errDeclined, nil} {
			b.serve(middlewareOn(b.openOn(db)).Wrap(responding(func(ctx context.Context) error {
				tx, err := db.BeginTx(ctx, nil)
				return cmp.Or(err, outbox.Add(ctx, tx, event(fmt.Sprint(result))), repositoryOfSQL(tx).credit(ctx, 0),
					tx.Commit(), result)
			}))).post(payment(0))
		}
		b.requireBalances(payment(0))
		require.Equal(t, []string{"<nil>"}, b.drain(outbox))
	})
}

func TestJoinedConnIsOneSession(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		db := b.closing(sqlidempotent.Join(b.db))
		useSession := func(ctx context.Context) error {
			conn, err := db.Conn(ctx)
			if err != nil {
				return err
			}
			defer conn.Close()
			session := repositoryOfSQL(conn)
			err = session.exec(ctx, "CREATE TEMPORARY TABLE scratch (n integer)")
			other, _ := b.db.Conn(ctx) // This would be the same connection if conn had returned it.
			defer other.Close()
			return cmp.Or(err, session.exec(context.Background(), "INSERT INTO scratch VALUES (1)"),
				session.exec(ctx, choose(b.Dialect == sqlinbox.MySQL, "DROP TEMPORARY", "DROP")+" TABLE scratch"))
		}
		require.NoError(t, useSession(t.Context()))
		require.Equal(t, created, b.serve(middlewareOn(b.open()).Wrap(responding(useSession))).post(payment(0)))
	})
}

func TestJoinKeepsResultSets(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.MySQL}, func(t *testing.T, b *bank) {
		b.exec("CREATE PROCEDURE two() BEGIN SELECT 1 AS a; SELECT 2 AS b UNION SELECT 3; END")
		db := b.closing(sqlidempotent.Join(b.db))
		call := func(ctx context.Context) error {
			rows, err := db.QueryContext(ctx, "CALL two()")
			if err != nil {
				return err
			}
			defer rows.Close()
			var got []string
			for more := true; more; more = rows.NextResultSet() {
				for value := ""; rows.Next(); {
					columns, _ := rows.Columns()
					err = cmp.Or(err, rows.Scan(&value), db.PingContext(ctx))
					got = append(got, columns[0]+value)
				}
			}
			assert.Equal(t, []string{"a1", "b2", "b3"}, got)
			return cmp.Or(err, rows.Err())
		}
		require.NoError(t, call(t.Context()))
		require.Equal(t, created, b.serve(middlewareOn(b.open()).Wrap(responding(call))).post(payment(0)))
	})
}

func TestLimitOnAJoinedPoolMovesToThePool(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		db := b.closing(sqlidempotent.Join(b.db))
		for _, limit := range []int{2, 3} { // before the first connection, and before a reused one
			db.SetMaxOpenConns(limit)
			require.NoError(t, db.Ping())
			require.Equal(t, []int{0, limit}, []int{db.Stats().MaxOpenConnections, b.db.Stats().MaxOpenConnections})
		}
	})
}

func TestConnOfThePoolRejectsTheStatementsOfAHandler(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		conn, err := b.closing(sqlidempotent.Join(b.db)).Conn(t.Context())
		require.NoError(t, err)
		defer conn.Close()
		require.NoError(t, conn.PingContext(t.Context()))
		credit := responding(func(ctx context.Context) error { return repositoryOfSQL(conn).credit(ctx, 0) })
		require.Contains(t, b.serve(middlewareOn(b.open()).Wrap(credit)).post(payment(0)).body, "was started without it")
	})
}

func TestReadingTransactionLeavesTheWritesOfAMessagesOwnTx(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.consume(j.keys.Inbox, newQueue(payment(0)), func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
			reading := j.open(ctx)
			defer reading.rollback()
			if _, err := reading.read(ctx, allAccounts); err != nil {
				return nil, err
			}
			return credit(ctx, tx, m)
		})
		j.requireBalances(payment(0))
	})
}

func TestJoinWarnsOnceOfASharedSnapshot(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.MySQL}, func(t *testing.T, b *bank) {
		for level, snapshots := range map[sql.IsolationLevel]int{sql.LevelDefault: 1, sql.LevelReadCommitted: 0} {
			var logs lockedbuffer.Buffer
			j := b.join(false, sqlinbox.WithIsolation(level), sqlinbox.WithLogger(slog.New(slog.NewTextHandler(&logs, nil))))
			for range 2 {
				j.requireCommit(func(ctx context.Context) error { return j.repository.exec(ctx, "DO 1") })
			}
			require.Equal(t, snapshots, strings.Count(logs.String(), "read one snapshot"))
		}
	})
}
