//go:build unix

package conformance

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/stretchr/testify/require"
)

const (
	batchRoute   = "/v1/inbox/process-batch/"
	processRoute = "/v1/inbox/process/"
)

// batchResult is one element of the response to the operation "process_batch".
type batchResult struct {
	Action  string   `json:"action"`
	Receipt *receipt `json:"receipt"`
	Error   *failure `json:"error"`
}

// bulky makes a message so large that a request holds only two.
var bulky = object{"body": strings.Repeat("x", 100<<10)}

// noBatches rejects a whole batch, so that the SDK sends its messages singly.
var noBatches = problem(http.StatusInsufficientStorage, "INBOX_FULL", "refused")

// items returns n messages that each increment the case's counter.
func (e *env) items(n int, options ...object) (items []object) {
	for i := range n {
		items = append(items, object{"key": fmt.Sprint("m", i), "txn": e.counting()}.with(options...))
	}
	return items
}

func (e *env) processBatch(c *client, items []object) *call {
	return c.send("process_batch", object{"consumer": e.unique, "items": items})
}

// settles matches each result with a pattern for "ack COUNTER" or "ACTION CODE OUTCOME". A pattern
// may omit the last words. On a loaded machine, a slow attempt can make any outcome unknown.
func (c *call) settles(patterns ...string) {
	c.t.Helper()
	results := resultOf[[]batchResult](c)
	require.Len(c.t, results, len(patterns))
	for i, r := range results {
		require.NotEqual(c.t, r.Receipt == nil, r.Error == nil, "message %d needs either a receipt or an error", i)
		got := r.Action
		if r.Error != nil {
			got += " " + r.Error.Code + " " + r.Error.Outcome
		} else if ops := r.Receipt.Txn.Results; len(ops) > 0 {
			got += " " + ops[0].Number
		}
		require.Regexp(c.t, "^"+patterns[i]+"( |$)", got, "message %d: %+v", i, r.Error)
	}
}

// counted returns the patterns of n messages that were applied in order.
func counted(n int) (patterns []string) {
	for i := range n {
		patterns = append(patterns, fmt.Sprint("ack ", i+1))
	}
	return patterns
}

// distinct counts the requests for a route, without their retries.
func (p *proxy) distinct(route string) int {
	seen := map[string]bool{}
	for _, r := range p.received(route) {
		seen[r.uri+" "+string(r.body)] = true
	}
	return len(seen)
}

// carrying applies a fault to the requests that carry a message, and passes the others.
func carrying(key string, f fault) fault {
	return func(x *transit) {
		if strings.HasSuffix(x.request.uri, "/"+key) || strings.Contains(string(x.request.body), strconv.Quote(key)) {
			f(x)
		} else {
			pass(x)
		}
	}
}

func batchReply(results ...any) fault { return reply(http.StatusOK, object{"results": results}) }

func messageError(status int, code, outcome string) object {
	return object{"action": "retry", "error": object{"status": status, "code": code, "outcome": outcome, "action": "retry"}}
}

var notRun = messageError(http.StatusConflict, "NOT_RUN", "refused")

// runOnlyFirst responds to three messages as if the second had exceeded the response quota.
func runOnlyFirst(x *transit) {
	var body struct{ Messages, Results []json.RawMessage }
	_ = json.Unmarshal(x.request.body, &body) // after an error, the panic below drops the request
	x.request.body = fmt.Appendf(nil, `{"messages":[%s]}`, body.Messages[0])
	_ = json.Unmarshal(x.forward().body, &body)
	batchReply(body.Results[0], notRun, notRun)(x)
}

func testBatch(e *env) {
	items := e.items(7, object{"body": "first"})
	items[1]["txn"] = rejectedTxns(e)["COMPARE_FAILED"]
	items[2]["key"] = binary("\xff/\x00")
	items[3] = items[0]
	items[4] = items[0].with(object{"body": "second"})
	items[5]["key"] = ".."
	for range 2 {
		e.processBatch(e.client, items).settles("ack 1", "retry COMPARE_FAILED", "ack 2", "ack 1",
			"dead_letter CONFLICT", "retry INVALID_ARGUMENT not_applied", "ack 3")
	}
	require.True(e, resultOf[receipt](e.process(e.client, e.counting(), items[6])).Replayed)
	require.Equal(e, "3", e.counter())
	e.processBatch(e.client, []object{}).settles()
}

func testBatchSplitting(e *env) {
	c, p := e.proxied()
	e.processBatch(c, e.items(4, bulky)).settles(counted(4)...)
	require.Equal(e, 2, p.distinct(batchRoute))

	small := e.items(1006, object{"txn": object{}})[4:]
	small[0]["txn"], small[1001]["txn"] = e.counting(), e.counting()
	e.processBatch(c, small).settles(slices.Concat([]string{"ack 5"}, slices.Repeat([]string{"ack"}, 1000), []string{"ack 6"})...)
	require.Equal(e, 4, p.distinct(batchRoute))
	require.Zero(e, p.distinct(processRoute))
}

// inTurn runs a test for one fault after another, to limit the calls that a driver has in flight.
func inTurn(e *env, faults map[string]fault, test func(*env, fault)) {
	for name, f := range faults {
		each(e, map[string]fault{name: f}, test)
	}
}

func testBatchFallback(e *env) {
	inTurn(e, map[string]fault{
		"feature level":  problem(http.StatusNotImplemented, "UNKNOWN_COMMAND", "refused"),
		"full disk":      noBatches,
		"proxy limit":    reply(http.StatusRequestEntityTooLarge, object{}),
		"response quota": runOnlyFirst,
	}, func(e *env, f fault) {
		c, p := e.proxied()
		p.always(batchRoute, f)
		e.processBatch(c, e.items(3)).settles(counted(3)...)
		require.Equal(e, "3", e.counter())
	})

	items := e.items(3)
	items[1]["txn"] = e.counting(object{"put": object{"key": strings.Repeat("k", 60_000), "value": ""}})
	e.processBatch(e.client, items).settles("ack 1", "retry KEY_TOO_LONG", "ack 2")
}

func testBatchMalformedResponses(e *env) {
	done := object{"status": "duplicate_result_gone", "action": "ack"}
	c, p := e.proxied()
	p.next(batchRoute, batchReply(), batchReply(done), batchReply(done, done, done), batchReply(done, nil),
		batchReply(done, object{"action": "ack"}), batchReply(done, done.with(object{"error": object{}})), truncateResponse)
	e.processBatch(c, e.items(2)).settles(counted(2)...)
	require.Equal(e, "2", e.counter())

	future := object{"status": "postponed", "action": "ack"}
	p.always(batchRoute, batchReply(future, future))
	e.processBatch(c, e.items(2)).settles("retry UNKNOWN_STATUS unknown", "retry UNKNOWN_STATUS unknown")
}

const maybeApplied = `retry \w+ unknown`

func testBatchLostThenRejected(e *env) {
	inTurn(e, map[string]fault{
		"whole":   noBatches,
		"not run": batchReply(notRun, notRun, notRun),
		"each": batchReply(messageError(http.StatusServiceUnavailable, "INBOX_FULL", "refused"),
			messageError(http.StatusPreconditionFailed, "COMPARE_FAILED", "not_applied"), notRun),
	}, func(e *env, rejection fault) {
		c, p := e.proxied()
		p.next(batchRoute, dropResponse)
		p.always(batchRoute, rejection)
		p.always(processRoute+e.unique+"/m0", problem(http.StatusServiceUnavailable, "INBOX_FULL", "refused"))
		p.always(processRoute, problem(http.StatusUnauthorized, "UNAUTHENTICATED", "refused")) // leaves the rest unsent
		e.processBatch(c, e.items(3)).settles(maybeApplied, maybeApplied, maybeApplied)
		eventually(e.T, "the batch is applied", func() bool { return e.counter() == "3" })
	})
}

// An outage ends the call at the first request that times out, and keeps the earlier results.
func testBatchOutage(e *env) {
	const unsent = "retry NOT_SENT refused"
	each(e, map[string]bool{"together": false, "singly": true}, func(e *env, singly bool) {
		for timeout := shortTimeout; ; timeout *= 2 {
			require.Less(e, timeout, waitTimeout, "the requests before the outage must succeed")
			c, p := e.proxied(object{"timeout_ms": timeout.Milliseconds()})
			fourth, requests := maybeApplied, 2
			if singly {
				p.always(batchRoute, noBatches)
				fourth, requests = "retry NOT_SENT", 5
			}
			p.always(anyRoute, carrying("m2", withholdResponse))
			call := e.processBatch(c, e.items(6, bulky))
			call.succeeds()
			if p.distinct(anyRoute) >= requests { // On a loaded machine, an earlier request can time out.
				call.settles("ack 1", "ack 2", maybeApplied, fourth, unsent, unsent)
				require.Equal(e, requests, p.distinct(anyRoute))
				return
			}
		}
	})
}

func testCancelledBatch(e *env) {
	c, p := e.proxied()
	p.always(anyRoute, carrying("m2", withholdResponse))
	call := e.processBatch(c, e.items(6, bulky))
	eventually(e.T, "two requests are applied", func() bool { return e.counter() == "4" })
	call.cancel()
	if e.driver.name == "python-async" { // asyncio requires a cancellation to propagate
		require.Empty(e, call.failsWith(failure{Kind: "cancelled"}).Outcome)
	} else {
		call.settles("ack 1", "ack 2", maybeApplied, maybeApplied, "retry NOT_SENT refused", "retry NOT_SENT refused")
	}
	require.Equal(e, 2, p.distinct(anyRoute))
}

func testBatchEntityOrder(e *env) {
	inTurn(e, map[string]fault{"together": pass, "singly": noBatches}, func(e *env, f fault) {
		c, p := e.proxied()
		p.always(batchRoute, f)
		items := e.items(9, bulky)
		for i, entity := range "aaabbbccc" {
			items[i]["entity"], items[i]["sequence"] = string(entity), i+1
		}
		items[4]["sequence"] = 1 // A stale message blocks nothing.
		failing := slices.Clone(items)
		failing[0] = items[0].with(object{"txn": rejectedTxns(e)["COMPARE_FAILED"]})
		failing[7] = items[7].with(object{"key": ".."})
		e.processBatch(c, failing).settles("retry COMPARE_FAILED", "retry NOT_RUN", "retry NOT_RUN refused",
			"ack 1", "ack", "ack 2", "ack 3", "retry INVALID_ARGUMENT", "retry NOT_RUN refused")
		require.Equal(e, "3", e.counter())
		e.processBatch(c, items).settles("ack 4", "ack 5", "ack 6", "ack 1", "ack", "ack 2", "ack 3", "ack 7", "ack 8")
	})
}

func testBatchLargeResponses(e *env) {
	large := e.key("large")
	e.process(e.client, object{"then": []object{{"put": object{"key": large, "value": strings.Repeat("x", 15<<10)}}}},
		object{"key": "setup"}).succeeds()
	c, p := e.proxied()
	e.processBatch(c, e.items(30, object{"txn": e.counting(object{"get": object{"key": large}})})).settles(counted(30)...)
	require.Equal(e, "30", e.counter())
	require.Zero(e, p.distinct(processRoute))
}

func testBatchLostThenPartlyRun(e *env) {
	done := object{"status": "duplicate_result_gone", "action": "ack"}
	full := messageError(http.StatusServiceUnavailable, "INBOX_FULL", "refused")
	c, p := e.proxied()
	p.next(batchRoute, dropResponse)
	p.always(batchRoute, func(x *transit) {
		switch body := string(x.request.body); {
		case strings.Contains(body, `"m0"`):
			batchReply(done, notRun, notRun, notRun, notRun)(x)
		case strings.Contains(body, `"m1"`):
			batchReply(full, full)(x)
		default:
			problem(http.StatusUnauthorized, "UNAUTHENTICATED", "refused")(x)
		}
	})
	e.processBatch(c, e.items(5)).settles("ack", maybeApplied, maybeApplied, maybeApplied, maybeApplied)
}
