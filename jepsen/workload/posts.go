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

// Posts increments a counter over HTTP, each time under an Idempotency-Key of its own. What gets no number is sent again, to the next node.
func Posts(nodes []HTTPNode) Workload {
	const key = "posts"
	return Workload{
		Name: "post",
		Step: func(ctx context.Context, w *Worker) {
			if w.Random.IntN(5) == 0 {
				_ = w.count(ctx, key) // what it saw is recorded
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
	patience, cancel := lingering(ctx)
	defer cancel()
	name := w.unique()
	for i := w.Random.IntN(len(nodes)); op.Outcome == history.Unknown && patience.Err() == nil; i++ {
		n, replayed, err := nodes[i%len(nodes)].increment(patience, key, name)
		if err != nil {
			Sleep(patience, copyPause)
			continue
		}
		op.Outcome, op.Number, op.Replayed, op.End = history.Applied, n, replayed, w.Recorder.Now()
	}
	w.Recorder.Operation(op)
}

// increment sends one copy of a request.
func (n HTTPNode) increment(ctx context.Context, key, name string) (number int64, replayed bool, err error) {
	answer, body, err := n.send(ctx, http.MethodPost, "/v1/incr/"+key, http.Header{"Idempotency-Key": {name}})
	if err != nil {
		return 0, false, err
	}
	number, err = strconv.ParseInt(body, 10, 64)
	return number, answer.Header.Get("Idempotent-Replayed") == "true", err
}

// send sends a request once. An answer that says that it failed is an error, and is returned all the same.
func (n HTTPNode) send(ctx context.Context, method, path string, header http.Header) (answer *http.Response, body string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, n.URL+path, nil)
	if err != nil {
		return nil, "", err
	}
	r.Header = header
	if answer, err = n.RoundTrip(r); err != nil {
		return nil, "", err
	}
	b, err := io.ReadAll(answer.Body)
	if err = errors.Join(err, answer.Body.Close()); err == nil && answer.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %s", answer.Status, b)
	}
	return answer, string(b), err
}

// Puts puts unique keys over HTTP without an Idempotency-Key, through all nodes in turn. Each is sent once: what isn't answered stays unknown.
func Puts(nodes []HTTPNode) Workload {
	return sets("plain", func(ctx context.Context, w *Worker, key string) {
		op := history.Operation{ID: w.Recorder.NextID(), Process: w.Process, Kind: history.Put, Key: key, Start: w.Recorder.Now()}
		op.Outcome, _ = nodes[w.Random.IntN(len(nodes))].Put(ctx, key) // why it failed says nothing more
		if op.Outcome != history.Unknown {
			op.End = w.Recorder.Now()
		}
		w.Recorder.Operation(op)
	})
}

// Put puts an empty value without an Idempotency-Key, once. The error says why it isn't known to have been applied.
func (n HTTPNode) Put(ctx context.Context, key string) (history.Outcome, error) {
	answer, _, err := n.send(ctx, http.MethodPut, "/v1/kv/"+key, http.Header{})
	switch {
	case err == nil:
		return history.Applied, nil
	case answer != nil && answer.StatusCode == http.StatusServiceUnavailable:
		return history.Failed, err
	}
	return history.Unknown, err
}
