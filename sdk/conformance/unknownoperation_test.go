//go:build unix

package conformance

import (
	"bytes"
	"net/http"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// unknownOperationTexts holds the texts with which a node of 0.11.0 rejects what a later version has
// added, under the code INVALID_ARGUMENT. The kind comes from the leader of a newer node.
var unknownOperationTexts = map[string]string{
	"field":     `invalid transaction: then[0] has an unknown field "future"; valid fields: put`,
	"kind":      "then_ops[0] is of an unknown kind",
	"parameter": `unknown query parameter "future"; this route accepts []`,
}

// invalidTexts holds texts of INVALID_ARGUMENT that no upgrade would help with.
var invalidTexts = []string{
	"then[0].put.key is empty",
	`parameter by: "unknown query parameter" must be a 64-bit integer`,
	`parameter by: "x has an unknown field" must be a 64-bit integer`,
	`parameter by: "x is of an unknown kind" must be a 64-bit integer`,
}

func invalidArgument(detail string) fault {
	return reply(http.StatusBadRequest, object{"code": "INVALID_ARGUMENT", "outcome": "refused", "detail": detail})
}

// addFutureField makes a request look like that of a later version, so that the node itself rejects it.
func addFutureField(x *transit) {
	x.request.body = bytes.Replace(x.request.body, []byte("{"), []byte(`{"future":1,`), 1)
	pass(x)
}

func addFutureParameter(x *transit) {
	separator := "?"
	if strings.Contains(x.request.uri, "?") {
		separator = "&"
	}
	x.request.uri += separator + "future=1"
	pass(x)
}

func testUnknownOperation(e *env) {
	inTurn(e, map[string]fault{"field": addFutureField, "parameter": addFutureParameter}, func(e *env, f fault) {
		c, p := e.proxied()
		p.always(txnRoute, f)
		got := c.send("txn", e.counting()).failsWith(failure{Code: "UNKNOWN_COMMAND", Outcome: "refused"})
		require.Contains(e, got.Message, `"future"`)
		require.Contains(e, got.Message, "upgrade")
	})
}

func testUnknownOperationTexts(e *env) {
	c, p := e.proxied()
	for _, detail := range unknownOperationTexts {
		p.always(txnRoute, invalidArgument(detail))
		got := c.send("txn", e.counting()).failsWith(failure{Code: "UNKNOWN_COMMAND", Outcome: "refused"})
		require.Contains(e, got.Message, "a node is too old for this operation")
		require.Contains(e, got.Message, detail)
		p.heal()
	}
	for _, detail := range invalidTexts {
		p.always(txnRoute, invalidArgument(detail))
		c.send("txn", e.counting()).failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "refused"})
		p.heal()
	}
}

// A node's version is not the message's fault, so it must not count toward a dead letter.
func testUnknownOperationInMessage(e *env) {
	deliverOnce := func(e *env, rejection fault) *call {
		c, p := e.proxied()
		p.coalesceBegins()
		p.always(completeRoute, rejection)
		return e.deliver(c, modes["rerunnable"].options, object{"max_attempts": 1}, staging(e.counting()))
	}
	inTurn(e, map[string]fault{
		"field":         addFutureField,
		"kind":          invalidArgument(unknownOperationTexts["kind"]),
		"feature level": problem(http.StatusNotImplemented, "UNKNOWN_COMMAND", "refused"),
	}, func(e *env, rejection fault) {
		got := deliverOnce(e, rejection).failsWith(failure{Code: "HANDLER_FAILED", Action: "retry"})
		require.Contains(e, got.Message, "UNKNOWN_COMMAND")
		record := e.message()
		require.Equal(e, "released", record.State)
		require.Zero(e, record.Failures)
	})
	deliverOnce(e, invalidArgument("then[0].put.key is empty")).failsWith(dead)
}

// An older node's rejection proves nothing about an attempt that a newer node has received.
func testUnknownThenOlderNode(e *env) {
	key := e.key("key")
	e.put(key, "value").succeeds()
	c, p := e.proxied()
	p.next(txnRoute, dropResponse, addFutureField)
	c.refresh(key, time.Hour).failsWith(failure{Code: "UNKNOWN_COMMAND", Outcome: "unknown"})
	e.requireStored(key, "value", time.Hour)
}
