package sqlinbox

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// defaultConcurrency lets several workers share the 100 connections of a default PostgreSQL server.
const defaultConcurrency = 16

// Run consumes messages from source until ctx is cancelled. Each message gets a transaction that
// contains its key and the changes of h, and is acknowledged only after the commit. Ordering,
// retries, dead letters and shutdown are as for [consume.Run]. Run also deletes expired
// rows.
//
// Each running handler holds one connection. Together, the handlers of all inboxes on a limited pool
// leave one connection free for statements on the pool itself, unless the limit is 1. The default
// concurrency is 16, or what the pool's limit allows if that is less, and 1 for SQLite. Let db keep
// that many idle connections, unless it takes them from another pool, as pgx's stdlib.OpenDBFromPool
// does.
//
// Run waits while the database is unavailable. It stops with an error, and leaves the messages in
// their queue, if one of the inbox's tables or permissions is missing.
func (x *Inbox) Run(ctx context.Context, source consume.Source, h Handler, options ...consume.RunOption) error {
	if source == nil || h == nil {
		return misconfigured("the source and the handler must not be nil")
	}
	return x.newWorker(ctx, h).run(ctx, source, options)
}

func (w *worker) run(ctx context.Context, source consume.Source, options []consume.RunOption) error {
	defer w.close()
	w.markHandling()
	cleaning, stop := context.WithCancel(ctx)
	var cleaner sync.WaitGroup
	cleaner.Go(func() { w.keepClean(cleaning) })
	defer cleaner.Wait()
	defer stop()
	return consume.Run(ctx, w.store(), source, w.runOptions(options)...)
}

// Replay runs h over this consumer's messages in the dead-letter target of source, like
// [consume.Replay]. It skips rejected and uncertain messages, so first readmit them with
// [Inbox.Retry], [Inbox.RetryAll] or [Inbox.ResolveNotApplied].
func (x *Inbox) Replay(
	ctx context.Context, source consume.DeadLetterSource, h Handler, options ...consume.RunOption,
) (consume.ReplayReport, error) {
	if source == nil || h == nil {
		return consume.ReplayReport{}, misconfigured("the source and the handler must not be nil")
	}
	w := x.newWorker(ctx, h)
	defer w.close()
	w.replaying = true
	return consume.Replay(ctx, w.store(), source, x.runOptions(options)...)
}

func (x *Inbox) runOptions(options []consume.RunOption) []consume.RunOption {
	return slices.Concat([]consume.RunOption{consume.WithConcurrency(x.connectionLimit())}, options)
}

func (x *Inbox) connectionLimit() int {
	if x.dialect == SQLite { // It allows only one writer.
		return 1
	}
	if limit := x.db.Pool.Stats().MaxOpenConnections; limit > 0 {
		return min(defaultConcurrency, sqldb.MaxHandlers(limit))
	}
	return defaultConcurrency
}

// worker is the state of one Run, RunBatch or Replay call.
type worker struct {
	*Inbox
	handler   Handler
	batcher   *batcher // nil unless messages share transactions
	replaying bool
	prepared  preparedStatements
	// successBalance is the number of applied messages minus the number of transient errors.
	successBalance atomic.Int64
}

func (x *Inbox) newWorker(ctx context.Context, h Handler) *worker {
	prepared := x.prepare(ctx, "claim", "claim_read", "advance", "advance_read", "finish")
	return &worker{Inbox: x, handler: h, prepared: prepared}
}

func (w *worker) close() { w.prepared.close() }

func (w *worker) store() consume.Store {
	return consume.Store{
		Consumer: w.consumer, Logger: w.logger, ExplicitAttemptLimit: w.maxAttemptsSet, CanReplay: w.canReplay,
		NewTask: func(m consume.Message, s consume.Supervisor) consume.Task {
			t := &task{worker: w, message: m, supervisor: s}
			if w.batcher != nil {
				return w.batcher.newTask(t)
			}
			return t.attempt
		},
	}
}

// canReplay accepts a message that is older than the retention only if it still has a row, and that
// row cannot expire before the attempt.
func (x *Inbox) canReplay(ctx context.Context, m consume.Message, age time.Duration) (bool, error) {
	if age < x.retention {
		return true, nil
	}
	defer x.warnIfSlow("looking up a dead letter", label.LogArgs(m.Key, m.CorrelationID)...)()
	var rows int
	err := x.housekeep(ctx, func(s session) error {
		return s.query("count_retained", []any{x.rowID(m.Key), x.retention.Milliseconds() / 2}, &rows)
	})
	return rows > 0, err
}
