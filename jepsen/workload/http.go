package workload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"

	"github.com/kvonce/kvonce/jepsen/history"
)

// HTTPNode is the HTTP port of a node.
type HTTPNode struct {
	http.RoundTripper
	URL string
}

// Posts increments a counter over HTTP, with a new Idempotency-Key for each increment. A failed
// request is retried on the next node.
func Posts(nodes []HTTPNode) Workload {
	const key = "posts"
	return Workload{
		Name: "post",
		Step: func(ctx context.Context, w *Worker) {
			if w.Random.IntN(5) == 0 {
				_ = w.count(ctx, key) // the result is recorded in the history
				return
			}
			w.post(ctx, key, nodes)
		},
		Final: func(ctx context.Context, w *Worker) error { return w.count(ctx, key) },
	}
}

func (w *Worker) post(ctx context.Context, key string, nodes []HTTPNode) {
	op := history.Operation{ID: w.Recorder.NextID(), Process: w.Process, Kind: history.Increment, Key: key, Argument: "1", Outcome: history.Unknown,
		Start: w.Recorder.Now()}
	retryCtx, cancel := lingering(ctx)
	defer cancel()
	idempotencyKey := w.unique()
	for i := w.Random.IntN(len(nodes)); op.Outcome == history.Unknown && retryCtx.Err() == nil; i++ {
		n, replayed, err := nodes[i%len(nodes)].increment(retryCtx, key, idempotencyKey)
		if err != nil {
			Sleep(retryCtx, requestPause)
			continue
		}
		op.Outcome, op.Number, op.Replayed, op.End = history.Applied, n, replayed, w.Recorder.Now()
	}
	w.Recorder.Operation(op)
}

// increment sends an increment request once, without retrying.
func (n HTTPNode) increment(ctx context.Context, key, idempotencyKey string) (number int64, replayed bool, err error) {
	response, body, err := n.send(ctx, http.MethodPost, "/v1/incr/"+key, http.Header{"Idempotency-Key": {idempotencyKey}})
	if err != nil {
		return 0, false, err
	}
	number, err = strconv.ParseInt(body, 10, 64)
	return number, response.Header.Get("Idempotent-Replayed") == "true", err
}

// send sends a request once. For a non-2xx status, it returns both the response and an error.
func (n HTTPNode) send(ctx context.Context, method, path string, header http.Header) (response *http.Response, body string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, n.URL+path, nil)
	if err != nil {
		return nil, "", err
	}
	r.Header = header
	if response, err = n.RoundTrip(r); err != nil {
		return nil, "", err
	}
	b, err := io.ReadAll(response.Body)
	if err = errors.Join(err, response.Body.Close()); err == nil && response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %s", response.Status, b)
	}
	return response, string(b), err
}

// Puts writes unique keys over HTTP without an Idempotency-Key, each through a random node. Each
// request is sent once, so its outcome stays unknown if there is no response.
func Puts(nodes []HTTPNode) Workload {
	return sets("plain", func(ctx context.Context, w *Worker, key string) {
		op := history.Operation{ID: w.Recorder.NextID(), Process: w.Process, Kind: history.Put, Key: key, Start: w.Recorder.Now()}
		op.Outcome, _ = nodes[w.Random.IntN(len(nodes))].Put(ctx, key) // only the outcome matters
		if op.Outcome != history.Unknown {
			op.End = w.Recorder.Now()
		}
		w.Recorder.Operation(op)
	})
}

// Put sends one request that writes an empty value without an Idempotency-Key. Unless the outcome
// is Applied, the error gives the reason.
func (n HTTPNode) Put(ctx context.Context, key string) (history.Outcome, error) {
	response, _, err := n.send(ctx, http.MethodPut, "/v1/kv/"+key, http.Header{})
	switch {
	case err == nil:
		return history.Applied, nil
	case response != nil && response.StatusCode == http.StatusServiceUnavailable:
		return history.Failed, err
	}
	return history.Unknown, err
}
