package integration

import (
	"cmp"
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func TestJoinedTransactionsEndInAnyOrder(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			first, second, third := j.open(ctx, 0), j.open(ctx, 1), j.open(ctx, 7)
			if err := cmp.Or(first.commit(), third.rollback(), second.credit(ctx, 2), second.commit()); err != nil {
				return err
			}
			var group errgroup.Group
			for i := 3; i < 7; i++ {
				group.Go(func() error { return j.open(ctx, i).commit() })
			}
			return group.Wait()
		})
		j.requireBalances(payments(7)...)
	})
}

func TestJoinedTransactionThatIsLeftOpenNeverCommits(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		var first, second *repository
		got, logs := j.request(func(ctx context.Context) error {
			err := j.credit(ctx, 0)
			ctx = context.WithoutCancel(ctx)
			first, second = j.open(ctx, 1), j.open(ctx, 2)
			return cmp.Or(err, first.credit(ctx, 3))
		})
		require.Equal(t, created, got)
		require.Contains(t, logs, "still open when the handler returned")
		require.ErrorContains(t, first.credit(t.Context(), 4), "still open when its handler returned")
		require.ErrorContains(t, second.commit(), "still open when its handler returned")
		j.requireBalances(payment(0))
	})
}

func TestCancelledTransactionIsRolledBackBeforeTheNextStatement(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		j := b.join(false)
		j.requireCommit(func(ctx context.Context) (err error) {
			for i := range accounts {
				brief, cancel := context.WithCancel(ctx)
				tx := j.open(brief, 7)
				cancel()
				assert.Error(t, tx.commit())
				err = cmp.Or(err, j.credit(ctx, i))
			}
			return err
		})
		j.requireBalances(payments(accounts)...)
	})
}

func TestRollbackThatUndoesAnotherWriteFailsTheRequest(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		for name, writeAndUndo := range map[string]func(context.Context, *repository) error{
			"joined": func(ctx context.Context, tx *repository) error { return cmp.Or(j.credit(ctx, 1), tx.rollback()) },
			"Tx": func(ctx context.Context, tx *repository) error {
				return cmp.Or(repositoryOfSQL(sqlidempotent.Tx(ctx)).credit(ctx, 1), tx.rollback())
			},
			"other transaction": func(ctx context.Context, tx *repository) error {
				return cmp.Or(j.open(ctx, 1).commit(), tx.rollback())
			},
			"left open": func(ctx context.Context, _ *repository) error { return j.credit(ctx, 1) },
			"own savepoint": func(ctx context.Context, tx *repository) error {
				return cmp.Or(tx.exec(ctx, "SAVEPOINT own"), j.credit(ctx, 1), tx.exec(ctx, "ROLLBACK TO SAVEPOINT own"),
					tx.commit())
			},
			"function": func(ctx context.Context, tx *repository) error {
				return cmp.Or(j.repository.exec(ctx, "SELECT sign(1)"), tx.rollback())
			},
		} {
			got, logs := j.request(func(ctx context.Context) error { return writeAndUndo(ctx, j.open(ctx, 0)) })
			require.Equal(t, 500, got.status, name)
			require.Contains(t, logs, "also undid a write", name)
		}
		j.requireBalances()
	})
}

func TestRollbackThatUndoesNoOtherWriteCommits(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			tx := j.open(ctx, 7)
			_, err := j.read(ctx, "-- name: Count :one\nSELECT COUNT(*) FROM accounts WHERE id IN (1, 2) OR 'Acme (UK)' = ''")
			return cmp.Or(err, j.open(ctx, 6).rollback(), tx.rollback(), j.credit(ctx, 0))
		})
		j.requireCommit(func(ctx context.Context) error {
			reading := j.open(ctx)
			_, err := reading.read(ctx, allAccounts)
			return cmp.Or(err, j.credit(ctx, 1), reading.rollback())
		})
		j.requireBalances(payments(2)...)
	})
}

func TestHandlerContinuesAfterAFailureInItsTransaction(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			for _, tx := range []*repository{j.open(ctx), j.open(ctx)} {
				assert.NoError(t, tx.credit(ctx, 7))
				assert.Error(t, tx.exec(ctx, "INSERT INTO accounts VALUES (0, 0)"))
				if j.Dialect == sqlinbox.Postgres {
					assert.Error(t, tx.commit())
				}
				_ = tx.rollback()
			}
			return j.credit(ctx, 0)
		})
		j.requireBalances(payment(0))
	})
}

func TestJoinedTransactionCannotRaiseTheIsolationLevel(t *testing.T) {
	onEachJoin(t, serverDialects, func(t *testing.T, j *joinedBank) {
		byDefault := map[sqlinbox.Dialect]sql.IsolationLevel{
			sqlinbox.Postgres: sql.LevelReadCommitted, sqlinbox.MySQL: sql.LevelRepeatableRead}[j.Dialect]
		levels := []sql.IsolationLevel{sql.LevelDefault, sql.LevelReadCommitted, sql.LevelRepeatableRead,
			sql.LevelSerializable}
		for _, own := range levels {
			j := j.join(j.native != nil, sqlinbox.WithIsolation(own))
			j.requireCommit(func(ctx context.Context) error {
				for _, level := range levels {
					if tx, err := j.repository.begin(ctx, level); level > cmp.Or(own, byDefault) {
						assert.ErrorContains(t, err, "sqlinbox.WithIsolation", "%v in %v", level, own)
					} else if assert.NoError(t, err, "%v in %v", level, own) {
						assert.NoError(t, tx.commit())
					}
				}
				return nil
			})
		}
	})
}

// sqlc's manual begins its transactions this way.
func TestBeginWithoutAContextFollowsItsFirstStatement(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		j := b.join(false)
		transfer := func(ctx context.Context) error {
			tx := j.open(context.Background())
			return cmp.Or(tx.credit(ctx, 0), tx.credit(context.Background(), 1), tx.commit())
		}
		got, _ := j.request(func(ctx context.Context) error { return cmp.Or(transfer(ctx), errDeclined) })
		require.Equal(t, "declined\n", got.body)
		j.requireBalances()
		require.NoError(t, cmp.Or(transfer(t.Context()), j.open(context.Background(), 2).rollback()))
		j.requireBalances(payments(2)...)
	})
}

func TestStatementOfAHandlerCannotRunInATransactionOfThePool(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		db := repositoryOfSQL(b.closing(sqlidempotent.Join(b.db)))
		got := b.serve(middlewareOn(b.open()).Wrap(responding(func(ctx context.Context) error {
			tx, err := db.begin(t.Context(), sql.LevelDefault)
			return cmp.Or(err, tx.credit(ctx, 0), tx.commit())
		}))).post(payment(0))
		require.Contains(t, got.body, "pass that context to BeginTx")
		b.requireBalances()
	})
}

func TestParallelTransactionsLoseNoUpdate(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		read := "SELECT balance FROM accounts WHERE id = 0" + choose(j.Dialect == sqlinbox.SQLite, "", " FOR UPDATE")
		add100 := func(ctx context.Context, commits bool) error {
			tx := j.open(ctx)
			defer tx.rollback()
			balance, err := tx.read(ctx, read)
			if err != nil {
				return err
			}
			err = tx.exec(ctx, "UPDATE accounts SET balance = 100 + "+balance[0]+" WHERE id = 0")
			if !commits {
				return err
			}
			return cmp.Or(err, tx.commit())
		}
		j.requireCommit(func(ctx context.Context) error {
			var group errgroup.Group
			for range 5 {
				group.Go(func() error { return add100(ctx, true) })
				group.Go(func() error { return add100(ctx, false) })
				group.Go(func() error {
					return j.repository.exec(ctx, "UPDATE accounts SET balance = balance + 100 WHERE id = 0")
				})
			}
			return group.Wait()
		})
		j.requireBalances(payment(0))
	})
}

func TestOnlyWritesWaitForAnotherGoroutinesTransaction(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		j.requireCommit(func(ctx context.Context) error {
			tx := j.open(ctx, 0)
			var group errgroup.Group
			group.Go(func() error { return cmp.Or(parallelReads(ctx, j.repository), tx.credit(ctx, 1)) })
			err := group.Wait()
			group.Go(func() error {
				brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
				defer cancel()
				return j.credit(brief, 2)
			})
			assert.ErrorIs(t, group.Wait(), context.DeadlineExceeded)
			return cmp.Or(err, tx.commit())
		})
		j.requireBalances(payments(2)...)
	})
}

func TestParallelTransactionsAddEvents(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		db := b.closing(sqlidempotent.Join(b.db))
		outbox, keys := b.openOutbox(), []string{"a", "b", "c", "d"}
		require.Equal(t, created, b.serve(middlewareOn(b.open()).Wrap(responding(func(ctx context.Context) error {
			var group errgroup.Group
			for _, key := range keys {
				group.Go(func() error {
					tx, err := db.BeginTx(ctx, nil)
					return cmp.Or(err, outbox.Add(ctx, tx, event(key)), tx.Commit())
				})
			}
			return group.Wait()
		}))).post(payment(0)))
		require.ElementsMatch(t, keys, b.drain(outbox))
	})
}

func TestRollbackUndoesAStatementThatFailedHalfway(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		j := b.join(false)
		got, _ := j.request(func(ctx context.Context) error {
			tx := j.open(ctx)
			assert.Error(t, tx.exec(ctx, "UPDATE accounts SET balance = 1; INSERT INTO accounts VALUES (0, 0)"))
			return cmp.Or(j.credit(ctx, 0), tx.rollback())
		})
		require.Equal(t, 500, got.status)
		j.requireBalances()
	})
}

func TestTransactionsHandedToGoroutinesLoseNoUpdate(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		read := "SELECT balance FROM accounts WHERE id = 0" + choose(j.Dialect == sqlinbox.SQLite, "", " FOR UPDATE")
		j.requireCommit(func(ctx context.Context) error {
			var group errgroup.Group
			for range 5 {
				tx := j.open(ctx)
				group.Go(func() error {
					defer tx.rollback()
					balance, err := tx.read(ctx, read)
					if err != nil {
						return err
					}
					time.Sleep(20 * time.Millisecond) // Another transaction could read the same balance now.
					return cmp.Or(tx.exec(ctx, "UPDATE accounts SET balance = 100 + "+balance[0]+" WHERE id = 0"), tx.commit())
				})
			}
			return group.Wait()
		})
		require.EqualValues(t, 500, j.number("SELECT balance FROM accounts WHERE id = 0"))
	})
}

func TestRollbackThatUndoesAPreparedWriteOfTxFailsTheRequest(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		got, _ := j.request(func(ctx context.Context) error {
			stmt, err := sqlidempotent.Tx(ctx).PrepareContext(ctx, "UPDATE accounts SET balance = 777 WHERE id = 1")
			if err != nil {
				return err
			}
			tx := j.open(ctx, 0)
			_, err = stmt.ExecContext(ctx)
			return cmp.Or(err, tx.rollback())
		})
		require.Equal(t, 500, got.status)
		j.requireBalances()
	})
}
