package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// Opener opens a client that can reach all nodes.
type Opener func(context.Context, ...client.Option) (*client.Client, error)

// retryPause is the delay between attempts in the watch and lock workloads.
const retryPause = 100 * time.Millisecond

// commitWithLedger commits a transaction together with its ledger entry, and records the operation
// in the history.
func (w *Worker) commitWithLedger(ctx context.Context, prefix string, op history.Operation, txn *client.Txn) history.Operation {
	op.Key = fmt.Sprint(prefix, w.Recorder.NextID())
	return w.write(ctx, op, func(ctx context.Context) (client.Meta, int64, error) {
		r, err := txn.Then(client.OpPut(op.Key, nil)).Commit(ctx)
		return r.Meta, op.Number, err
	}, func(client.Result) int64 { return op.Number })
}

// readLedger returns the revisions of the entries under a prefix.
func readLedger(ctx context.Context, c *client.Client, prefix string) (map[string]uint64, error) {
	revisions := map[string]uint64{}
	for kv, err := range c.List(ctx, prefix) {
		if err != nil {
			return nil, err
		}
		revisions[kv.Key] = kv.ModRevision
	}
	return revisions, nil
}

// recordLedger performs the final read of a ledger and records the result. It retries the read
// until it succeeds or ctx is done.
func (r *Recorder) recordLedger(ctx context.Context, prefix string, read func(*history.Operation) error) error {
	op := history.Operation{ID: r.NextID(), Process: "ledger", Kind: history.Ledger, Key: prefix, Start: r.Now()}
	for err := read(&op); err != nil; err = read(&op) {
		if Sleep(ctx, retryPause); ctx.Err() != nil {
			return fmt.Errorf("read %s: %w", prefix, err)
		}
	}
	op.End, op.Outcome = r.Now(), history.Applied
	r.Operation(op)
	return nil
}

// closeWithin closes a client with timeout d. If d is too short to notify the cluster, the client's
// registration expires instead.
func closeWithin(c *client.Client, d time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	_ = c.Close(ctx) // unresolved writes are recorded as unknown
}

// codeOf returns the error code if err is a client error, and the error text otherwise.
func codeOf(err error) string {
	if failed, ok := errors.AsType[*client.Error](err); ok {
		return string(failed.Code)
	}
	return err.Error()
}
