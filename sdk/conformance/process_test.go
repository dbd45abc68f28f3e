//go:build unix

package conformance

import (
	"net/http"
	"strings"

	"github.com/stretchr/testify/require"
)

// receipt is the response to the operations "process" and "handle".
type receipt struct {
	Result   any       `json:"result"`
	Replayed bool      `json:"replayed"`
	Txn      txnResult `json:"txn"`
}

// counting returns a transaction that increments the case's counter, and then runs more operations.
func (e *env) counting(more ...object) object {
	return object{"then": append([]object{{"increment": object{"key": e.key("counter")}}}, more...)}
}

func (e *env) counter() string { return e.value(e.key("counter")) }

// process delivers the case's message through the SDK's process method.
func (e *env) process(c *client, txn object, options ...object) *call {
	return c.send("process", object{"consumer": e.unique, "key": messageKey, "txn": txn}.with(options...))
}

// staging makes the handler function stage a transaction, and then run the steps.
func staging(txn object, more ...string) object {
	return steps(append([]string{"stage"}, more...)...).with(object{"txn": txn})
}

// rejectedTxns returns transactions that the cluster rejects, by the code of the rejection.
func rejectedTxns(e *env) map[string]object {
	return map[string]object{
		"COMPARE_FAILED":    e.counting().with(object{"compare": []object{{"key": e.key("absent"), "exists": true}}}),
		"BELOW_MIN":         e.counting(object{"increment": object{"key": e.key("stock"), "by": "-1", "min": "0"}}),
		"REQUEST_TOO_LARGE": e.counting(object{"put": object{"key": e.key("big"), "value": strings.Repeat("x", 2<<20)}}),
	}
}

func testProcess(e *env) {
	c, p := e.proxied()
	p.next(anyRoute, lostResponses...)
	e.process(c, e.counting(), object{"body": "first"}).succeeds()
	duplicate := resultOf[receipt](e.process(e.client, e.counting(), object{"body": "first"}))
	require.True(e, duplicate.Replayed)
	require.Equal(e, "1", duplicate.Txn.Results[0].Number)
	e.process(e.client, e.counting(), object{"body": "second"}).
		failsWith(failure{Code: "CONFLICT", Action: "dead_letter"})
	require.Equal(e, "1", e.counter())
}

func testProcessRejected(e *env) {
	rejected := rejectedTxns(e)
	for code, txn := range rejected {
		e.process(e.client, txn).failsWith(failure{Code: code, Action: "retry"})
	}
	require.Equal(e, missing, e.counter())

	otherwise := object{"else": []object{{"put": object{"key": e.key("failed"), "value": "yes"}}}, "record_failed": true}
	recorded := resultOf[receipt](e.process(e.client, rejected["COMPARE_FAILED"].with(otherwise)))
	require.False(e, recorded.Txn.Succeeded)
	require.True(e, resultOf[receipt](e.process(e.client, e.counting())).Replayed)
	require.Equal(e, []string{missing, "yes"}, []string{e.counter(), e.value(e.key("failed"))})
}

func testExpiredFailedComparison(e *env) {
	response := e.cluster.asRoot(e.T, http.MethodPut, "/v1/inbox/consumer/"+e.unique, `{"result_retention_ms": 1000}`)
	require.Equal(e, http.StatusOK, response.status, "%s", response.body)
	declined := rejectedTxns(e)["COMPARE_FAILED"].with(object{"record_failed": true})
	e.process(e.client, declined).succeeds()
	eventually(e.T, "the result expires", func() bool { return e.message().ResultGone })
	require.True(e, e.message().CompareFailed)
	txn := resultOf[struct{ Txn object }](e.process(e.client, declined)).Txn
	require.Equal(e, false, txn["succeeded"])
	require.Empty(e, txn["results"])
}

func testStagedTransaction(e *env) {
	each(e, modes, func(e *env, m mode) {
		c, p := e.proxied()
		p.next(completeRoute, lostResponses...)
		for _, replayed := range []bool{false, true} {
			got := resultOf[receipt](e.deliver(c, m.options, object{"op": "handle"}, staging(e.counting()), returning("done")))
			require.Equal(e, []any{"done", replayed, "1"}, []any{got.Result, got.Replayed, got.Txn.Results[0].Number})
		}
		require.Equal(e, "1", e.counter())
	})
}

func testTransactionWithoutResult(e *env) {
	each(e, map[string]object{
		"not JSON":  steps("stage", "unstorable"),
		"too large": returning(strings.Repeat("x", resultBytes+1)),
	}, func(e *env, function object) {
		e.deliver(e.client, staging(e.counting()), function).failsWith(failure{Outcome: "applied", Action: "ack"})
		require.Equal(e, "1", e.counter())
	})
}

func testRejectedTransaction(e *env) {
	modeOf := map[string]string{"COMPARE_FAILED": "default", "BELOW_MIN": "window", "REQUEST_TOO_LARGE": "rerunnable"}
	for code, name := range modeOf {
		e, m := newEnv(e.T, e.cluster, e.driver), modes[name]
		first := e.deliver(e.releasing(), m.options, staging(rejectedTxns(e)[code]), returning("done"))
		require.Contains(e, first.failsWith(failure{Code: "HANDLER_FAILED", Action: "retry"}).Message, code)
		require.Equal(e, missing, e.counter())
		require.Equal(e, 1, e.message().Failures)
		requireRecovery(e, m, first.started())
	}
}

func testStoppedMessage(e *env) {
	e.cluster.kvclient(e.T, "inbox", "stop", e.unique, messageKey)
	stopped := failure{Code: "IN_PROGRESS", Status: http.StatusConflict, Action: "retry", Stopped: true}
	require.Contains(e, e.process(e.client, e.counting()).failsWith(stopped).Message, "kvclient inbox unstop")
	requireRejected(e, stopped, object{"wait_ms": 3_600_000}) // Waiting would outlast the test.
	require.Equal(e, missing, e.counter())

	e.cluster.kvclient(e.T, "inbox", "unstop", e.unique, messageKey)
	e.deliver(e.client, returning("done")).returns("done")
}
