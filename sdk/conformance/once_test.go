//go:build unix

package conformance

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/stretchr/testify/require"
)

// requireDuplicate delivers the case's message again, and checks that the stored result is returned
// without running the handler function.
func requireDuplicate(e *env, result any, options ...object) {
	e.Helper()
	duplicate := e.deliver(e.client, append(options, returning("a duplicate ran"))...)
	duplicate.returns(result)
	require.Zero(e, count("started", duplicate))
}

// requireRejected delivers the case's message, and checks that the delivery fails without running
// the handler function.
func requireRejected(e *env, want failure, options ...object) {
	e.Helper()
	delivery := e.deliver(e.client, options...)
	delivery.failsWith(want)
	require.Zero(e, count("started", delivery))
}

var uncertain = failure{Code: "UNCERTAIN", Action: "retry"}

var jsonResults = []any{
	nil, false, 0, "", "null", 1.5, 1<<53 - 1, []any{}, object{},
	object{"text": "é🔑\u2028\x00\"\\", "nested": []any{1, nil, object{"ok": true}}},
}

func testDuplicates(e *env) {
	each(e, modes, func(e *env, m mode) {
		first := e.deliver(e.client, m.options, returning("done"))
		first.returns("done")
		require.Equal(e, 1, count("effect", first))
		got, record := first.started(), e.message()
		require.Equal(e, "completed", record.State)
		require.Equal(e, 1, got.Number)
		require.Equal(e, record.Fence, got.Fence)
		require.NotEmpty(e, got.IdempotencyKey)
		requireDuplicate(e, "done", m.options)
	})
	for i, result := range jsonResults {
		e.once(e.unique, strconv.Itoa(i), returning(result)).returns(result)
		e.once(e.unique, strconv.Itoa(i), returning("a duplicate ran")).returns(result)
	}
}

func testMessageKeys(e *env) {
	consumer := e.unique + "/a%2F ?é"
	for i, key := range awkwardKeys {
		for _, form := range forms(key) {
			e.once(consumer, form, returning(i)).returns(i)
		}
		require.Equal(e, strconv.Itoa(i), e.cluster.message(e.T, consumer, key).Result, "%q", key)
	}
}

func testInProgress(e *env) {
	first := e.deliver(e.client, steps("effect", "wait"), returning("first"))
	first.started()
	requireRejected(e, failure{Code: "IN_PROGRESS", Action: "retry"}, object{"wait_ms": 0})
	requireRejected(e, failure{Code: "IN_PROGRESS", Action: "retry"}, object{"wait_ms": 200})

	c, p := e.proxied()
	waiting := e.deliver(c, returning("second"))
	eventually(e.T, "the duplicate polls", func() bool { return len(p.received(anyRoute)) >= 2 })
	first.proceed()
	first.returns("first")
	waiting.returns("first")
	require.Equal(e, 1, count("effect", first, waiting))
}

func testConflict(e *env) {
	each(e, map[string]string{"body": "body", "fingerprint": "fingerprint"}, func(e *env, field string) {
		original := strings.Repeat("longer than a fingerprint may be, é ", 4)
		e.deliver(e.client, object{field: original}, returning("first")).returns("first")
		conflict := failure{Code: "CONFLICT", Status: http.StatusUnprocessableEntity, Action: "dead_letter"}
		requireRejected(e, conflict, object{field: binary("other\xff")})
		requireDuplicate(e, "first", object{field: binary(original)})

		var page struct {
			DeadLetters []struct {
				Payload []byte `json:"payload_base64"`
			} `json:"dead_letters"`
		}
		e.cluster.getJSON(e.T, "/v1/inbox/dead-letters/"+e.unique+"/"+messageKey, &page)
		require.Len(e, page.DeadLetters, 1)
		require.Equal(e, field == "body", string(page.DeadLetters[0].Payload) == "other\xff")
	})
}

func testUnstorableResult(e *env) {
	each(e, map[string]object{
		"not JSON":               steps("effect", "unstorable"),
		"over the result limit":  returning(strings.Repeat("x", resultBytes+1)),
		"over the request limit": returning(strings.Repeat("x", 2<<20)),
	}, func(e *env, function object) {
		rerunnable := modes["rerunnable"].options // In this mode, an incomplete message would run again.
		first := e.deliver(e.client, rerunnable, function)
		first.failsWith(failure{Outcome: "applied", Action: "ack"})
		require.Equal(e, 1, count("effect", first))
		require.Equal(e, "completed", e.message().State)
		requireRejected(e, failure{Outcome: "applied", Action: "ack"}, rerunnable)
	})
}

func testExpiredResult(e *env) {
	response := e.cluster.asRoot(e.T, http.MethodPut, "/v1/inbox/consumer/"+e.unique, `{"result_retention_ms": 1000}`)
	require.Equal(e, http.StatusOK, response.status, "%s", response.body)
	e.deliver(e.client, returning("done")).returns("done")
	eventually(e.T, "the result expires", func() bool { return e.message().ResultGone })
	requireRejected(e, failure{Outcome: "applied", Action: "ack"})
}

func testUnknownStatus(e *env) {
	each(e, map[string]string{"begin": beginRoute, "complete": completeRoute}, func(e *env, route string) {
		c, p := e.proxied()
		p.always(route, reply(http.StatusOK, object{"status": "from_a_later_version", "result": "1"}))
		delivery := e.deliver(c)
		delivery.failsWith(failure{Action: "retry"})
		require.Equal(e, route == completeRoute, count("started", delivery) == 1)
	})
}

func testLostOnceResponses(e *env) {
	each(e, modes, func(e *env, m mode) {
		c, p := e.proxied()
		p.next(beginRoute, lostResponses...)
		p.next(completeRoute, lostResponses...)
		delivery := e.deliver(c, m.options, returning("done"))
		delivery.returns("done")
		require.Equal(e, 1, count("effect", delivery))
		requireRetries(e, p.received(beginRoute), len(lostResponses))
		requireRetries(e, p.received(completeRoute), len(lostResponses))
		require.Equal(e, 1, e.message().Attempts)
		requireDuplicate(e, "done", m.options)
	})
}

func testUnconfirmedCompletion(e *env) {
	e, p, delivery := timeOutAfter(e, 1, completeRoute, func(e *env, c *client, p *proxy) *call {
		p.always(completeRoute, dropResponse)
		return e.deliver(c, returning("done"))
	})
	delivery.failsWith(failure{Outcome: "unknown", Action: "retry"})
	require.Equal(e, 1, count("effect", delivery))
	requireDuplicate(e, "done")

	// Let the client finish, or it would keep retrying at the proxy's port after the test.
	attempts := len(p.received(completeRoute))
	p.heal()
	eventually(e.T, "the client retries", func() bool { return len(p.received(completeRoute)) > attempts })
}

func testCancelledBeforeStart(e *env) {
	c, p := e.proxied()
	p.coalesceBegins()
	granted, cancelled := make(chan struct{}), make(chan struct{})
	p.next(beginRoute, func(x *transit) {
		x.forward()
		close(granted)
		hang(x)
	})
	p.always(beginRoute, holdUntil(cancelled))
	// The lease outlasts the test, so the message can run again only if the client releases the
	// grant.
	delivery := e.deliver(c, object{"lease_ms": 3_600_000})
	awaitClosed(e.T, "the message is granted", granted)
	delivery.cancel()
	// The driver reads its input in order, so this call ensures that it has read the cancellation.
	e.get(e.key("sync")).succeeds()
	close(cancelled)
	delivery.failsWith(failure{Kind: "cancelled"})
	require.Zero(e, count("started", delivery))
	e.deliver(e.client, returning("second")).returns("second")
}

func testCancelledAfterSuccess(e *env) {
	c, p := e.proxied()
	p.always(completeRoute, notReady)
	delivery := e.deliver(c, returning("done"))
	eventually(e.T, "the client tries to complete", func() bool { return len(p.received(completeRoute)) > 0 })
	delivery.cancel()
	// The driver reads its input in order, so this call ensures that it has read the cancellation.
	e.get(e.key("sync")).succeeds()
	p.heal()
	_, err := delivery.wait() // The call may return either the result or a cancellation error. Both are correct.
	require.NoError(e, err)
	requireDuplicate(e, "done")
}
