//go:build unix

package conformance

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func testConcurrentRequests(o *order) {
	release := o.downstream.hold(o.id)
	var results []func() (httpResponse, error)
	for range 4 {
		o.everywhere(func(o *order) { results = append(results, sendInBackground(o.Context(), o.request())) })
	}
	o.downstream.await(o.T, o.id)
	o.inProgress()
	o.withBody("{}").rejected(keyReused)
	release()
	executed := 0
	for _, result := range results {
		response, err := result()
		require.NoError(o, err)
		if response.status == http.StatusCreated && response.header.Get("Idempotent-Replayed") == "" {
			executed++
		}
	}
	require.Equal(o, 1, executed)
	o.replays(http.StatusCreated, doneBody)
	o.ran(1)
	key := o.anonymousKey()
	require.Equal(o, "completed", o.cluster.message(o.T, middlewareConsumer, key).State)
	// The caller got the error, so the dead letter is discarded. That step has a short timeout.
	eventually(o.T, "the dead letter is discarded", func() bool {
		require.Equal(o, keyReused, problemOf(o.T, sendUntilDone(o.T, o.withBody("{}").request())))
		return o.deadLetters(key) == 0
	})
}

// Most HTTP clients do not retry a 409, so a retry waits for the running attempt.
func testWaitingRetries(o *order) {
	for _, variant := range []string{"waiting", "waiting-legacy", "waiting-custom"} {
		o := o.another(variant)
		o = o.withBody(fmt.Sprintf(`{"id": %q}`, o.id))
		o.retriesSucceedDuring(o)
		o.ran(1)
	}
	o = o.another("waiting")
	o.retriesSucceedDuring(o.with("X-Status", "401"))
	o.ran(2) // After the refusal, only one of the retries runs the handler.
}

// retriesSucceedDuring sends o once to every service while the handler of first is running.
func (o *order) retriesSucceedDuring(first *order) {
	release := o.downstream.hold(o.id)
	original := sendInBackground(o.Context(), first.request())
	o.downstream.await(o.T, o.id)
	var retries []func() (httpResponse, error)
	o.everywhere(func(o *order) { retries = append(retries, sendInBackground(o.Context(), o.request())) })
	time.Sleep(300 * time.Millisecond) // Nothing shows that a retry is waiting. A late one succeeds too.
	release()
	for _, retry := range retries {
		response, err := retry()
		require.NoError(o, err)
		require.Equal(o, "201 "+doneBody, fmt.Sprint(response.status, " ", string(response.body)))
	}
	_, err := original()
	require.NoError(o, err)
}

// A caller that took a new key without checking would be charged twice.
// The caller disconnects before the handler parses the body, or while it streams its response.
func testDisconnect(o *order) {
	for action, want := range map[string]httpResponse{
		"parse":  {status: http.StatusCreated, body: []byte("amount=250")},
		"stream": {status: http.StatusOK, body: []byte("first,second")},
	} {
		o := o.another("default").with("X-Do", action)
		release := o.downstream.hold(o.id)
		ctx, disconnect := context.WithCancel(o.Context())
		abandoned := sendInBackground(ctx, o.request())
		o.downstream.await(o.T, o.id)
		disconnect()
		_, err := abandoned()
		require.ErrorIs(o, err, context.Canceled)
		o.inProgress() // gives the server time to notice
		release()
		o.replays(want.status, string(want.body))
		o.ran(1)
	}
}

// failing returns a request for each way in which a handler can fail.
func failing(o *order, variant string) []*order {
	return []*order{o.another(variant).with("X-Status", "500"), o.another(variant).with("X-Do", "throw"),
		o.another(variant).with("X-Do", "throw midway"), o.another(variant).with("X-Do", "throw with status"),
		o.another(variant).with("X-Do", "commit fails")}
}

// fail sends a request that runs a failing handler. What the caller sees depends on the framework.
func (o *order) fail() {
	eventually(o.T, "the handler runs", func() bool {
		_, _ = sendTo(o.Context(), o.request())
		return len(o.downstream.received(o.id)) > 0
	})
}

func testHandlerFailures(o *order) {
	requests := append(failing(o, "default"), o.another("default").with("X-Status", "408"),
		o.another("default").with("X-Status", "425"), o.another("default").with("X-Status", "429"))
	for _, o := range requests {
		o.fail()
		for _, r := range o.with("X-Do").with("X-Status").rejected("409 UNCERTAIN unknown") {
			require.Equal(o, "60", r.header.Get("Retry-After"))
		}
		o.ran(1)
	}
}

func testRetryableFailures(o *order) {
	requests := append(failing(o, "rerunnable"), o.another("default").with("X-Do", "nothing done").with("X-Status", "502"),
		o.another("default").with("X-Do", "nothing done"), o.another("default").with("X-Status", "401"))
	for _, status := range []string{"408", "425", "429"} {
		request := o.another("default").with("X-Status", status).with("X-Do", "nothing done")
		requests = append(requests, request, o.another("rerunnable").with("X-Status", status))
	}
	for _, o := range requests {
		o.fail()
		retry := o.with("X-Do").with("X-Status")
		retry.service = o.services["go"]
		retry.succeeds()
		retry.replays(http.StatusCreated, doneBody)
		o.ran(2)
		effects := o.downstream.received(o.id)
		require.NotEmpty(o, effects[0].key)
		require.Equal(o, effects[0].key, effects[1].key, "all languages send the same key downstream")
	}
}

// The caller leaves a handler that never ends its response. Go and ASGI know whether a silent
// handler is still running, and keep its lease, so only Express has that case.
func testAbandonedHandlers(o *order) {
	actions := []string{"endless"}
	if o.service == o.services["express"] {
		actions = append(actions, "silent")
	}
	var checks []func()
	for _, action := range actions {
		once, rerunnable := o.another("impatient"), o.another("impatient-rerunnable")
		for _, o := range []*order{once, rerunnable} {
			_, disconnect := o.with("X-Do", action).startHandler()
			disconnect()
		}
		checks = append(checks, func() {
			once.rejected("409 UNCERTAIN unknown")
			once.ran(1)
			eventually(o.T, "a retry runs the handler again", func() bool {
				response, _ := sendTo(o.Context(), rerunnable.request()) // A stall can outlast the short grace.
				return string(response.body) == doneBody
			})
		})
	}
	for _, check := range checks {
		check()
	}
}

// startHandler sends the request until its handler has had its effect.
func (o *order) startHandler() (result func() (httpResponse, error), disconnect func()) {
	ctx, disconnect := context.WithCancel(o.Context())
	result = sync.OnceValues(func() (httpResponse, error) {
		for {
			response, err := sendTo(ctx, o.request())
			if err != nil || len(o.downstream.received(o.id)) > 0 {
				return response, err
			}
			time.Sleep(pollEvery)
		}
	})
	go func() { _, _ = result() }() // the caller gets the result from its own call
	o.downstream.await(o.T, o.id)
	return result, disconnect
}

// freeze suspends every node for longer than briefLease.
func (c *cluster) freeze(t *testing.T, extra time.Duration) {
	for _, n := range c.members {
		assert.NoError(t, n.Pause(t.Context()))
	}
	time.Sleep(briefLease + extra)
	for _, n := range c.members {
		assert.NoError(t, n.Continue(t.Context()))
	}
}

// Each service loses a lease between the two effects of its handler.
func testClusterFrozen(t *testing.T, c *cluster, orders []*order) {
	for i, o := range orders {
		orders[i] = o.another("brief").with("X-Do", "commit")
		o.downstream.hold(orders[i].id)
		orders[i].startHandler()
	}
	c.freeze(t, 300*time.Millisecond)
	orders[0].downstream.releaseAll()
	for _, o := range orders {
		eventually(t, "the response is recorded: "+o.describe(), func() bool {
			return string(sendUntilDone(t, o.request()).body) == o.id
		})
		o.ran(1)
	}
}

// The cluster stops while one handler per service is running. Other requests arrive afterwards.
func testClusterDown(t *testing.T, c *cluster, running []*order) {
	var unrecorded, refused []func() (httpResponse, error)
	var late []*order
	for _, o := range running {
		o.downstream.hold(o.id)
		unrecorded = append(unrecorded, sendInBackground(t.Context(), o.request()))
		o.downstream.await(t, o.id)
		late = append(late, o.another("rerunnable"))
	}
	c.kill(t, c.members...)
	running[0].downstream.releaseAll()
	for _, o := range late {
		refused = append(refused, sendInBackground(t.Context(), o.request()))
		o.withMethod(http.MethodGet).with("X-Effect", "read").succeeds()
	}
	for i, o := range late {
		response, err := unrecorded[i]()
		require.NoError(t, err)
		require.Equal(t, "504 NOT_RECORDED unknown", problemOf(t, response), o.describe())
		require.Empty(t, response.header["X-Order"])

		response, err = refused[i]()
		require.NoError(t, err)
		// The outcome is unknown if the request was written to a connection that had just broken.
		require.Regexp(t, `^(503 \w+ refused|504 \w+ unknown)$`, problemOf(t, response), o.describe())
		require.Equal(t, "1", response.header.Get("Retry-After"))
		require.NotContains(t, string(response.body), "127.0.0.1")
		o.ran(0)
	}
	c.start(t, c.members...)
	for i, o := range late {
		o.succeeds()
		o.ran(1)
		eventually(t, "the response is recorded after the outage: "+o.describe(), func() bool {
			return string(sendUntilDone(t, running[i].request()).body) == doneBody
		})
		running[i].ran(1)
	}
}
