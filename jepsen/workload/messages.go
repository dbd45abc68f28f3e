package workload

import (
	"context"
	"strconv"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// Messages increments a counter through inbox messages. Each message is redelivered until its
// outcome is known.
func Messages() Workload {
	const key = "messages"
	return Workload{
		Name: "message",
		Step: func(ctx context.Context, w *Worker) {
			if w.Random.IntN(5) == 0 {
				_ = w.count(ctx, key) // the result is recorded in the history
				return
			}
			w.message(ctx, key)
		},
		Final: func(ctx context.Context, w *Worker) error { return w.count(ctx, key) },
	}
}

// message processes one message that increments a counter. A redelivery returns the same counter
// value as the delivery that took effect.
func (w *Worker) message(ctx context.Context, key string) {
	m := client.Message{Key: w.unique(), Body: []byte(strconv.FormatUint(w.uniqueCount, 10))}
	op := history.Operation{ID: w.Recorder.NextID(), Process: w.Process, Kind: history.Increment, Key: key, Argument: "1", Start: w.Recorder.Now()}
	retryCtx, cancel := lingering(ctx)
	defer cancel()
	r, err := w.deliver(ctx, m, key)
	// Once the outcome is unknown, a rejection of a later delivery does not resolve it.
	unknown := client.OutcomeOf(err) == client.Unknown
	for unknown && err != nil && retryCtx.Err() == nil {
		Sleep(retryCtx, requestPause)
		r, err = w.deliver(retryCtx, m, key)
	}
	op.End = w.Recorder.Now()
	if len(r.Txn.Ops) > 0 {
		op.Number = r.Txn.Ops[0].Number
	}
	fillOutcome(&op, r.Txn.Meta, err)
	if unknown && err != nil {
		op.Outcome, op.End = history.Unknown, 0
	}
	op.Replayed = op.Replayed || r.Duplicate
	w.Recorder.Operation(op)
}

// deliver delivers the message once, with the same timeout as any other call.
func (w *Worker) deliver(ctx context.Context, m client.Message, key string) (client.Receipt, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return w.Client.Consumer("messages").Process(ctx, m, w.Client.Txn().Then(client.OpIncrement(key, 1)))
}
