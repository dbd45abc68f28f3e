package client

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// BatchItem is one message for [Consumer.ProcessBatch], with the arguments of [Consumer.Process].
type BatchItem struct {
	Message      Message
	Txn          *Txn   // may be nil
	Result       []byte // see [RecordResult]
	RecordFailed bool   // see [RecordFailed]
}

// BatchResult is what [Consumer.Process] would have returned for one message.
type BatchResult struct {
	Receipt Receipt
	Err     error
}

// ProcessBatch is like calling [Consumer.Process] for each item in order, but sends up to 1,000
// messages in one request. It returns one result for each item. The batch is not atomic: each message
// commits or fails on its own, so check every result before you acknowledge its message.
//
// If a message needs a retry, the later items of its entity fail with [ErrNotRun], because the retry
// would otherwise be stale. Every error needs a retry except [ErrStale], [ErrConflict] and [ErrDead].
//
// If the cluster rejects a request as a whole, ProcessBatch sends those messages singly.
func (c *Consumer) ProcessBatch(ctx context.Context, items []BatchItem) []BatchResult {
	results := make([]BatchResult, len(items))
	b := batch{consumer: c, start: time.Now(), unsettled: map[string]bool{}}
	var pending []batchEntry
	var size batchSize
	for i := range items {
		item := &items[i]
		txn, err := item.Txn.message("process")
		err = cmp.Or(err, checkKey("process", &item.Message))
		e := batchEntry{&item.Message, &results[i], &kvoncev1.BatchMessage{MessageKey: []byte(item.Message.Key),
			Process: processOf(&item.Message, txn, record{result: item.Result, failed: item.RecordFailed})}}
		if err != nil || !size.add(c.name, e.pb) {
			b.process(ctx, pending)
			pending, size = nil, batchSize{}
			size.add(c.name, e.pb)
		}
		if err != nil {
			b.setResult(e, BatchResult{Err: err})
		} else {
			pending = append(pending, e)
		}
	}
	b.process(ctx, pending)
	return results
}

// batch is the state of one ProcessBatch call.
type batch struct {
	consumer  *Consumer
	start     time.Time
	unsettled map[string]bool     // the entities with a message that needs a retry
	lost      *engine.LostRequest // a request that may have applied the pending messages, or nil
	attaching sync.WaitGroup      // the calls that add payloads to new dead letters
}

type batchEntry struct {
	message *Message
	result  *BatchResult
	pb      *kvoncev1.BatchMessage
}

// process gives each entry its result. The entries fit in one request.
func (b *batch) process(ctx context.Context, pending []batchEntry) {
	defer b.attaching.Wait()
	b.lost = nil
	for n := len(pending); ; {
		if pending = slices.DeleteFunc(pending, b.skipIfBlocked); len(pending) < 2 {
			break
		}
		n = min(n, len(pending))
		rest, rejected := b.sendTogether(ctx, pending[:n])
		if rejected {
			break
		}
		if len(rest) == n { // The first response did not fit, and may fit in no batch.
			b.sendSingly(ctx, rest[0])
			rest = rest[1:]
		}
		// If only a few responses fit, sending all the rest each time would take quadratic time.
		pending, n = append(rest, pending[n:]...), 2*(n-len(rest))
	}
	for _, e := range pending {
		b.sendSingly(ctx, e)
	}
}

func (b *batch) sendSingly(ctx context.Context, e batchEntry) {
	if !b.skipIfBlocked(e) {
		resp, failure := b.consumer.submitSingly(ctx, "process", e.pb, b.lost)
		b.conclude(ctx, e, resp, failure)
	}
}

// sendTogether sends entries in one request, and returns those that were not run. If it reports a
// rejection, all entries must be sent singly.
func (b *batch) sendTogether(ctx context.Context, entries []batchEntry) (rest []batchEntry, rejected bool) {
	messages := make([]*kvoncev1.BatchMessage, len(entries))
	for i, e := range entries {
		messages[i] = e.pb
	}
	resp, failure := b.consumer.submit(ctx, b.consumer.newBatch("process", messages), b.lost)
	b.lost = resp.Lost
	// Without a usable cluster, single calls would fail in the same way, and each could take as long.
	if failure != nil && ctx.Err() == nil && !hasCodeOf(failure, ErrUnavailable, ErrUnauthenticated) {
		return nil, true
	}
	for i, e := range entries {
		switch {
		case failure != nil:
			b.conclude(ctx, e, inboxResponse{}, failure)
		case resp.ran(i):
			one, failure := resp.part("process", i)
			b.conclude(ctx, e, one, failure)
		default:
			rest = append(rest, e)
		}
	}
	return rest, false
}

// skipIfBlocked fails an entry if an earlier message of its entity needs a retry, and reports whether
// it did so.
func (b *batch) skipIfBlocked(e batchEntry) bool {
	if !b.unsettled[e.message.Entity] {
		return false
	}
	err := &Error{Op: "process", Code: convert.Code(kvoncev1.Code_NOT_RUN), Outcome: NotApplied,
		Message: "an earlier message of the same entity needs a retry; retry both in order"}
	if b.lost != nil {
		err.Outcome = Unknown
	}
	e.result.Err = err
	return true
}

func (b *batch) conclude(ctx context.Context, e batchEntry, resp inboxResponse, failure *Error) {
	err := b.consumer.conclude("process", e.message, &resp, failure, b.start)
	if m := e.message; resp.wantsPayload(m) { // One round trip after another could outlast the deadline.
		limit := resp.payloadLimit()
		b.attaching.Go(func() { b.consumer.direct.attach(ctx, m, limit) })
	}
	b.setResult(e, BatchResult{resp.receipt(), err})
}

func (b *batch) setResult(e batchEntry, r BatchResult) {
	*e.result = r
	if action := actionFor(r.Err); action != actionAck && action != actionDeadLetter && e.message.Entity != "" {
		b.unsettled[e.message.Entity] = true
	}
}
