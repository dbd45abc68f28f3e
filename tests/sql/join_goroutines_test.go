package integration

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// inParallel calls f(0) to f(n-1) in goroutines of their own, and waits for them.
func inParallel(n int, f func(i int) error) error {
	var group errgroup.Group
	for i := range n {
		group.Go(func() error { return f(i) })
	}
	return group.Wait()
}

// Some ORMs put values into a statement's text, so even user input could look like a lock or a call.
func TestQueryDoesNotWaitForTheTransactionOfAnotherGoroutine(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			tx := j.open(ctx, 0)
			return cmp.Or(inParallel(1, func(int) error {
				query := "SELECT SIGN(balance) FROM accounts WHERE 'Share' <> 'Acme (UK)'"
				_, err := j.read(ctx, choose(j.Dialect == sqlinbox.SQLite, query, "("+query+")"))
				return err
			}), tx.commit())
		})
		j.requireBalances(payment(0))
	})
}

// GORM makes every other user of a statement wait while one transaction prepares it.
func TestPreparingDoesNotWaitForTheTransactionOfAnotherGoroutine(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		j := b.join(false)
		db := b.closing(sqlidempotent.Join(j.pool))
		j.requireCommit(func(ctx context.Context) error {
			first := j.open(ctx, 0)
			return cmp.Or(inParallel(1, func(int) error {
				second, err := db.BeginTx(ctx, nil)
				if err != nil {
					return err
				}
				// On PostgreSQL, sending it now would abort the first transaction.
				statement, err := second.PrepareContext(ctx, "DELETE FROM missing")
				return cmp.Or(err, statement.Close(), second.Rollback())
			}), first.commit())
		})
		j.requireBalances(payment(0))
	})
}

func TestWriteWaitsForATransactionThatItsGoroutineHasHandedOver(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			tx, hasRead := j.open(ctx), make(chan struct{})
			var group errgroup.Group
			group.Go(func() error {
				balance, err := tx.read(ctx, "SELECT balance FROM accounts WHERE id = 0")
				if close(hasRead); err != nil {
					return err
				}
				time.Sleep(20 * time.Millisecond) // The other write could run now.
				return cmp.Or(tx.exec(ctx, "UPDATE accounts SET balance = 1 + "+balance[0]+" WHERE id = 0"), tx.commit())
			})
			<-hasRead
			return cmp.Or(j.repository.exec(ctx, "UPDATE accounts SET balance = balance + 1 WHERE id = 0"), group.Wait())
		})
		require.EqualValues(t, 2, j.number("SELECT balance FROM accounts WHERE id = 0"))
	})
}

func TestLongWaitForTheTransactionOfAnotherGoroutineIsLogged(t *testing.T) {
	slow.Test(t)
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		var logs lockedbuffer.Buffer
		j := b.join(false, sqlinbox.WithLogger(slog.New(slog.NewTextHandler(&logs, nil))))
		j.requireCommit(func(ctx context.Context) error {
			tx := j.open(ctx, 0)
			var group errgroup.Group
			group.Go(func() error { return j.credit(ctx, 1) })
			assert.Eventually(t, func() bool { return strings.Contains(logs.String(), "another goroutine") },
				patience/2, 50*time.Millisecond)
			return cmp.Or(tx.commit(), group.Wait())
		})
		j.requireBalances(payment(0), payment(1))
	})
}

func TestRejectedSubrequestDoesNotUndoAParallelOne(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		rejecting, credited := make(chan struct{}), make(chan struct{})
		inner := j.keys.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/1" {
				assert.NoError(t, j.credit(r.Context(), 1))
				w.WriteHeader(http.StatusCreated)
				close(credited)
				return
			}
			close(rejecting)
			select {
			case <-credited:
			case <-time.After(200 * time.Millisecond): // The other one has to wait for its turn.
			}
			w.WriteHeader(http.StatusUnprocessableEntity)
		}))
		j.requireCommit(func(ctx context.Context) error {
			return inParallel(2, func(i int) error {
				if i == 1 {
					<-rejecting
				}
				r, w := httptest.NewRequestWithContext(ctx, http.MethodPost, fmt.Sprint("/", i), nil), httptest.NewRecorder()
				r.Header.Set("Idempotency-Key", fmt.Sprint("sub-", i))
				inner.ServeHTTP(w, r)
				assert.Equal(t, []int{422, 201}[i], w.Code)
				return nil
			})
		})
		j.requireBalances(payment(1))
	})
}

// A subrequest without a key writes as its outer request does.
func TestRejectedSubrequestFailsItsRequestIfItUndoesAParallelWrite(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		got, logs := j.request(func(outer context.Context) error {
			r := httptest.NewRequestWithContext(outer, http.MethodPost, "/", nil)
			r.Header.Set("Idempotency-Key", "sub")
			j.keys.Wrap(responding(func(context.Context) error {
				return cmp.Or(inParallel(1, func(int) error { return j.credit(outer, 0) }), assert.AnError)
			})).ServeHTTP(httptest.NewRecorder(), r)
			return nil
		})
		require.Equal(t, 500, got.status)
		require.Contains(t, logs, "also undid a write")
		j.requireBalances()
	})
}

func TestFailedOnceUndoesTheWritesOfItsOwnGoroutines(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			_, err := j.keys.Inbox.OnceWith(ctx, sqlidempotent.Tx(ctx), payment(0), func(ctx context.Context) ([]byte, error) {
				return nil, cmp.Or(inParallel(2, func(i int) error { return j.credit(ctx, i) }), assert.AnError)
			})
			assert.ErrorIs(t, err, assert.AnError)
			return j.credit(ctx, 2)
		})
		j.requireBalances(payment(2))
	})
}

func TestDuplicateThatWaitedForATransactionUndoesNothing(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			once := func() error {
				_, err := j.keys.Inbox.OnceWith(ctx, sqlidempotent.Tx(ctx), payment(0),
					func(ctx context.Context) ([]byte, error) { return nil, j.credit(ctx, 0) })
				return err
			}
			err, tx := once(), j.open(ctx, 1)
			var group errgroup.Group
			group.Go(once)
			time.Sleep(20 * time.Millisecond) // The duplicate is waiting now.
			return cmp.Or(err, tx.credit(ctx, 2), tx.commit(), group.Wait())
		})
		j.requireBalances(payments(3)...)
	})
}

func TestInnerRollbackAfterAParallelWriteUndoesNothing(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(outer context.Context) error {
			tx := sqlidempotent.Tx(outer)
			_, err := j.keys.Inbox.OnceWith(outer, tx, payment(0), func(ctx context.Context) ([]byte, error) {
				err := inParallel(1, func(int) error { return j.credit(outer, 0) })
				_, inner := j.keys.Inbox.OnceWith(ctx, tx, payment(1), func(context.Context) ([]byte, error) {
					return nil, assert.AnError
				})
				assert.ErrorIs(t, inner, assert.AnError)
				return nil, err
			})
			return err
		})
		j.requireBalances(payment(0))
	})
}

func TestGoroutinesAddEventsThroughTx(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outbox, keys := b.openOutbox(), strings.Split("abcdefghijklmnop", "")
		require.Equal(t, created, b.serve(middlewareOn(b.open()).Wrap(responding(func(ctx context.Context) error {
			return inParallel(len(keys), func(i int) error { return outbox.AddWith(ctx, sqlidempotent.Tx(ctx), event(keys[i])) })
		}))).post(payment(0)))
		require.ElementsMatch(t, keys, b.drain(outbox))
	})
}
