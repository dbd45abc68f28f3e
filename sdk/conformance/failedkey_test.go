//go:build unix

package conformance

import (
	"net/http"

	"github.com/stretchr/testify/require"
)

// secretName is part of each key that must not appear in a text.
const secretName = "confidential"

// keyFailure is a transaction that fails at a key.
type keyFailure struct {
	code, key string
	txn       object
}

func (e *env) keyFailures() []keyFailure {
	prefix, text := e.key(secretName+"/"), e.key(secretName+"\xff")
	later := prefix + "summary"
	e.put(later, "text").succeeds()
	e.put(binary(text), "text").succeeds()
	return []keyFailure{
		{"LATER_KEY_EXISTS", later, e.counting(putNextOp(prefix, "entry"))},
		{"NOT_A_NUMBER", text, e.counting(object{"increment": object{"key": binary(text)}})},
		{"NOT_A_NUMBER", later, e.counting().with(object{"compare": []object{{"key": later, "op": ">=", "number": "1"}}})},
	}
}

func (f keyFailure) check(e *env, got failure) {
	e.Helper()
	require.Equal(e, []string{f.code, f.key}, []string{got.Code, string(got.Key)})
	require.NotContains(e, got.Message, secretName)
}

func testFailedKey(e *env) {
	eachWriter(e, func(e *env, w *client) {
		for _, f := range e.keyFailures() {
			f.check(e, w.send("txn", f.txn).failsWith(failure{Outcome: "not_applied", Status: http.StatusConflict}))
		}
		require.Equal(e, missing, e.counter())
	})
}

func testFailedKeyInMessages(e *env) {
	for _, f := range e.keyFailures() {
		f.check(e, e.process(e.client, f.txn).fails())
		items := []object{{"key": "failing", "txn": f.txn}, {"key": "other", "txn": object{}}}
		batch := resultOf[[]batchResult](e.processBatch(e.client, items))
		f.check(e, *batch[0].Error)
		require.Equal(e, "ack", batch[1].Action)

		c, p := e.proxied()
		p.next(processRoute, dropResponse)
		f.check(e, e.process(c, f.txn).failsWith(failure{Outcome: "unknown"}))
	}
	require.Nil(e, e.process(e.client, rejectedTxns(e)["COMPARE_FAILED"]).fails().Key)
}

func testFailedKeyInHandler(e *env) {
	for _, f := range e.keyFailures() {
		e := newEnv(e.T, e.cluster, e.driver)
		for _, want := range []failure{{Code: "HANDLER_FAILED", Action: "retry"}, dead} {
			got := e.deliver(e.releasing(), modes["rerunnable"].options, object{"max_attempts": 2}, staging(f.txn)).
				failsWith(want)
			require.Equal(e, f.key, string(got.CauseKey))
			for _, text := range []string{got.Message, e.message().LastError} {
				require.Contains(e, text, f.code)
				require.NotContains(e, text, secretName)
			}
		}
	}
}
