package sqlinbox

import (
	"context"
	"database/sql"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/label"
)

const defaultBatchConcurrency = 128

// BatchHandler is like [Handler], but applies several new messages in one transaction. Messages that
// must run in order never share a batch, so it may reorder them. Several can still concern one row, as
// when Kafka has an order key in two partitions, so combine their changes: UPDATE ... FROM applies only
// one to each row. It returns results by [consume.Message.Key]. The map may be nil, or omit messages.
//
// It must apply every message or return an error. An error rolls back the whole batch, and counts as
// a failure only when a message runs alone. [consume.GiveUp] and [consume.RetryLater] therefore
// affect only the message that causes them.
type BatchHandler func(ctx context.Context, tx *sql.Tx, messages []consume.Message) (results map[string][]byte, err error)

// Single returns a handler that calls h with one message, for [Inbox.Replay] and [Inbox.Once].
func (h BatchHandler) Single() Handler {
	return func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
		results, err := h(ctx, tx, []consume.Message{m})
		if err != nil {
			return nil, err
		}
		return results[m.Key], checkResults(results, []string{m.Key})
	}
}

// checkResults rejects a result that would be dropped silently.
func checkResults(results map[string][]byte, keys []string) error {
	known := 0
	for _, key := range keys {
		if _, ok := results[key]; ok {
			known++
		}
	}
	if known == len(results) {
		return nil
	}
	for key := range results {
		if !slices.Contains(keys, key) {
			return fmt.Errorf("the handler returned a result for %q, which is not the Key of one of its messages",
				label.Text(key))
		}
	}
	return nil
}

// RunBatch is like [Inbox.Run], but commits the messages that are ready at the same time in one
// transaction, and passes the new ones to h together. It never waits for more messages. The
// concurrency, 128 by default, limits a batch, up to 1,000 messages. It uses no more connections than Run.
//
// The messages of a failed batch run again in smaller batches or alone, and only an attempt that runs
// alone counts as a failure. Retries run alone too, and so do redeliveries unless crash isolation is
// off. [WithHandlerTimeout] applies to each call of h. Without it, the context of a call with several
// messages ends after 10 seconds.
//
// A handler that commits makes its whole batch uncertain. After a ROLLBACK statement, its later
// statements commit on their own, and repeat when the messages run again.
//
// On MySQL and SQLite, every batch has one message, and the default concurrency is that of Run.
func (x *Inbox) RunBatch(ctx context.Context, source consume.Source, h BatchHandler, options ...consume.RunOption) error {
	if source == nil || h == nil {
		return misconfigured("the source and the handler must not be nil")
	}
	w := x.newWorker(ctx, h.Single())
	if x.dialect == Postgres {
		w.batcher = newBatcher(w, h)
		options = slices.Concat([]consume.RunOption{consume.WithConcurrency(defaultBatchConcurrency)}, options)
	}
	return w.run(ctx, source, options)
}
