package integration

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// jobs records the messages whose callbacks have run.
type jobs struct {
	mu   sync.Mutex
	keys []string
}

// startAfterCommit adds a callback that must find the message's payment through r.
func (j *jobs) startAfterCommit(ctx context.Context, t *testing.T, r *repository, m consume.Message) {
	sqlidempotent.AfterCommit(ctx, func(ctx context.Context) {
		account, _ := parse(m)
		credited, err := r.read(ctx, fmt.Sprint("SELECT id FROM accounts WHERE balance > 0 AND id = ", account))
		assert.NoError(t, err)
		assert.Len(t, credited, 1)
		j.mu.Lock()
		defer j.mu.Unlock()
		j.keys = append(j.keys, m.Key)
	})
}

func (j *jobs) requireStarted(t *testing.T, messages ...consume.Message) {
	t.Helper()
	var keys []string
	for _, m := range messages {
		keys = append(keys, m.Key)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	require.ElementsMatch(t, keys, j.keys)
}

// The pool has one connection, which the callback needs.
func TestProcessAndRunCallAfterCommitOnceAfterTheCommit(t *testing.T) {
	onEachJoin(t, allDialects, func(t *testing.T, j *joinedBank) {
		var started jobs
		var attempts sync.Map
		failingOnce := func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
			started.startAfterCommit(ctx, t, j.repository, m)
			if _, repeated := attempts.LoadOrStore(m.Key, true); !repeated {
				return nil, errDeclined
			}
			return credit(ctx, tx, m)
		}
		for _, expected := range []error{errDeclined, nil, nil} {
			_, err := j.keys.Inbox.Process(t.Context(), payment(0), failingOnce)
			require.ErrorIs(t, err, expected)
		}
		started.requireStarted(t, payment(0))

		j.consume(j.keys.Inbox, newQueue(payment(0), payment(1), payment(2), payment(1)), failingOnce)
		started.requireStarted(t, payments(3)...)
	})
}

func TestFailedBatchDropsItsAfterCommitCalls(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		var started jobs
		handler := creditAll(func(ctx context.Context, _ *sql.Tx, messages []consume.Message) error {
			for _, m := range messages {
				started.startAfterCommit(ctx, t, repositoryOfSQL(b.db), m)
			}
			if hasKey(messages, payment(3)) {
				return consume.GiveUp(errDeclined)
			}
			return nil
		})
		b.consumeTogether(b.open(), handler, payments(4)...)
		started.requireStarted(t, payments(3)...)
	})
}

func TestNestedOnceThatRollsBackDropsItsAfterCommitCalls(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		var started jobs
		inbox := b.open()
		outer := func(ctx context.Context, tx *sql.Tx, _ consume.Message) ([]byte, error) {
			for i, failure := range []error{nil, errDeclined} {
				_, err := inbox.Once(ctx, tx, payment(i), func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
					started.startAfterCommit(ctx, t, repositoryOfSQL(b.db), m)
					_, err := credit(ctx, tx, m)
					return nil, errors.Join(err, failure)
				})
				require.ErrorIs(t, err, failure)
			}
			return nil, nil
		}
		_, err := inbox.Process(t.Context(), consume.Message{Key: "outer"}, outer)
		require.NoError(t, err)
		started.requireStarted(t, payment(0))
	})
}

func TestAfterCommitRunsAtOnceInTheCallersTransaction(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		_, err := b.once(b.open(), payment(0), withRepositories(func(ctx context.Context) error {
			ran := false
			sqlidempotent.AfterCommit(ctx, func(context.Context) { ran = true })
			require.True(t, ran)
			return nil
		}))
		require.NoError(t, err)
	})
}

func TestProcessSucceedsAfterACallbackPanics(t *testing.T) {
	onEach(t, onlySQLite, func(t *testing.T, b *bank) {
		var logs lockedbuffer.Buffer
		continued := false
		_, err := b.open(logTo(&logs)).Process(t.Context(), payment(0), withRepositories(func(ctx context.Context) error {
			sqlidempotent.AfterCommit(ctx, func(context.Context) { panic("no cache") })
			sqlidempotent.AfterCommit(ctx, func(context.Context) { continued = true })
			return nil
		}))
		require.NoError(t, err)
		require.True(t, continued)
		require.Contains(t, logs.String(), "no cache")
	})
}
