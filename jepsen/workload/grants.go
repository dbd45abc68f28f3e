package workload

import (
	"context"
	"fmt"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// Grants returns a workload that begins and completes messages, and records their fencing tokens.
func Grants() Workload {
	return Workload{
		Name: "grant",
		Step: func(ctx context.Context, w *Worker) {
			ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
			defer cancel()
			_ = w.Grant(ctx) // a failed call has no token to check
		},
		Final: func(ctx context.Context, w *Worker) error { return w.Grant(ctx) },
	}
}

// Grant begins a new message, records its fencing token and completes it.
func (w *Worker) Grant(ctx context.Context) error {
	op := history.Operation{ID: w.Recorder.NextID(), Process: w.Process, Kind: history.Grant, Start: w.Recorder.Now()}
	op.Key = fmt.Sprint("grant/", op.ID)
	grant, _, err := w.Client.Consumer("grants").Begin(ctx, client.Message{Key: op.Key, Body: []byte(op.Key)})
	if err != nil {
		return err
	}
	if grant == nil {
		return fmt.Errorf("the new message %s was reported as a duplicate", op.Key)
	}
	op.End, op.Outcome, op.Number = w.Recorder.Now(), history.Applied, int64(grant.Fence())
	w.Recorder.Operation(op)
	_, err = grant.Complete(ctx, w.Client.Txn())
	return err
}
