package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// callTimeout is how long a caller waits before it treats an outcome as unknown, unless
	// Pool.WriteTimeout is set.
	callTimeout = 500 * time.Millisecond
	// resolveTimeout is how long a caller keeps waiting for the outcome of a request after the call
	// has timed out.
	resolveTimeout = 6 * time.Second
	// lingerTimeout is how much longer the caller waits once the traffic has stopped.
	lingerTimeout = 1500 * time.Millisecond
	// readTimeout is the timeout for a read. A read that times out has observed nothing.
	readTimeout = time.Second
)

// Worker makes one call at a time. Its operations depend only on its random source, so the same
// seed reproduces them.
type Worker struct {
	Process      string
	Random       *rand.Rand
	Client       *client.Client
	Recorder     *Recorder
	writeTimeout time.Duration
	uniqueCount  uint64 // number of calls to Worker.unique
	final        bool   // all other workers have stopped; reads must see the latest state
}

// call performs one write. It returns the response metadata and the numeric result, if there is
// one.
type call func(context.Context) (client.Meta, int64, error)

// unitLength is the length of the strings that Worker.unique returns. It is fixed, so that the
// number of elements in a list can be computed from the list's length in bytes.
const unitLength = 12

// unique returns a string that is unique within the run.
func (w *Worker) unique() string {
	w.uniqueCount++
	const digits = "0123456789abcdefghijklmnopqrstuvwxyz"
	b := []byte("000000000000")
	copy(b, w.Process)
	for i, n := unitLength-1, w.uniqueCount; n > 0; i, n = i-1, n/uint64(len(digits)) {
		b[i] = digits[n%uint64(len(digits))]
	}
	return string(b)
}

// write performs a write and records it with its outcome. If the call times out, the worker keeps
// waiting for the same request, with the same sequence number. The recorded operation therefore
// spans all attempts of the request.
func (w *Worker) write(ctx context.Context, op history.Operation, c call, number func(client.Result) int64) history.Operation {
	op.ID, op.Process, op.Client = w.Recorder.NextID(), w.Process, w.Client.ClientID()
	op.Start = w.Recorder.Now()
	callCtx, cancel := context.WithTimeout(ctx, w.writeTimeout)
	meta, n, err := c(callCtx)
	cancel()
	var unknown *client.UnknownError
	if errors.As(err, &unknown) {
		var result client.Result
		callCtx, cancel = lingering(ctx)
		if result, err = unknown.Wait(callCtx); err == nil {
			meta, n = result.Meta, number(result)
			if op.Kind != history.Declare { // A declaration has no comparisons, so its result leaves Succeeded unset.
				err = compareError(result)
			}
		}
		cancel()
	}
	op.End, op.Number = w.Recorder.Now(), n
	fillOutcome(&op, meta, err)
	w.Recorder.Operation(op)
	return op
}

// compareError returns an error if a transaction's comparisons failed, because the transaction then
// had no effect. CompareAndSwap reports a failed comparison in the same way.
func compareError(r client.Result) error {
	if r.Succeeded {
		return nil
	}
	return &client.Error{Op: "txn", Code: client.CodeCompareFailed, Outcome: client.NotApplied, Meta: r.Meta}
}

// lingering returns a context for resolving an outcome. The context is done when resolveTimeout has
// elapsed, or when ctx has been done for lingerTimeout, whichever comes first.
func lingering(ctx context.Context) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithTimeout(context.WithoutCancel(ctx), resolveTimeout)
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(lingerTimeout, cancel) })
	return longer, func() { stop(); cancel() }
}

// fillOutcome sets op's outcome and metadata from the result of a call.
func fillOutcome(op *history.Operation, meta client.Meta, err error) {
	var failed *client.Error
	if errors.As(err, &failed) {
		op.Code, meta = string(failed.Code), failed.Meta
	}
	op.Index, op.Term, op.Revision, op.Node, op.Replayed = meta.Index, meta.Term, meta.Revision, meta.Node, meta.Replayed
	switch client.OutcomeOf(err) {
	case client.Applied:
		op.Outcome = history.Applied
		// The request was executed, but its response was discarded, so we cannot tell whether the
		// comparison succeeded.
		if err != nil && op.Kind.Compares() {
			op.Outcome, op.End = history.Unknown, 0
		}
	case client.NotApplied:
		op.Outcome = history.Failed
	default:
		op.Outcome, op.End = history.Unknown, 0
	}
}

// read performs a read and records it with its outcome. A failed read has observed nothing.
func (w *Worker) read(ctx context.Context, op history.Operation, c func(context.Context, *history.Operation) (client.Meta, error)) (history.Operation, error) {
	op.ID, op.Process = w.Recorder.NextID(), w.Process
	op.Start = w.Recorder.Now()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	meta, err := c(ctx, &op)
	op.End = w.Recorder.Now()
	if errors.Is(err, client.ErrNotFound) {
		op.Absent, err = true, nil
	}
	fillOutcome(&op, meta, err)
	w.Recorder.Operation(op)
	return op, err
}

// get reads a key and records its value in the operation's Answer field.
func (w *Worker) get(ctx context.Context, kind history.Kind, key string, options ...client.ReadOption) (history.Operation, error) {
	op := history.Operation{Kind: kind, Key: key}
	return w.read(ctx, op, func(ctx context.Context, op *history.Operation) (client.Meta, error) {
		r, err := w.Client.Get(ctx, key, options...)
		op.Answer = string(r.Value)
		return r.Meta, err
	})
}

func noNumber(client.Result) int64 { return 0 }
