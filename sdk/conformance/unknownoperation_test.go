//go:build unix

package conformance

import (
	"net/http"
	"time"

	"github.com/stretchr/testify/require"
)

const tooOld = "a node is too old for this operation"

// unknownOperations holds the ways in which a node rejects what a later version has added. The kind
// and the forwarded relation come from the older leader of a node that knows the operation.
var unknownOperations = map[string]string{
	"field":              `then[0] has an unknown field "future"; valid fields: put`,
	"kind":               "then_ops[0] is of an unknown kind",
	"relation":           "compare[0].op must be one of !=, <, =, >",
	"forwarded relation": "compare.relation is 6, must be 1 to 4",
	"parameter":          `unknown query parameter "future"; this route accepts []`,
}

func invalidArgument(detail string) fault {
	return reply(http.StatusBadRequest, object{"code": "INVALID_ARGUMENT", "outcome": "refused", "detail": detail})
}

func testUnknownOperation(e *env) {
	c, p := e.proxied()
	for _, detail := range unknownOperations {
		p.always(txnRoute, invalidArgument(detail))
		got := c.send("txn", e.counting()).failsWith(failure{Code: "UNKNOWN_COMMAND", Outcome: "refused"})
		require.Contains(e, got.Message, tooOld)
		require.Contains(e, got.Message, detail)
		p.heal()
	}
	p.always(txnRoute, invalidArgument("then[0].put.key is empty"))
	c.send("txn", e.counting()).failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "refused"})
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
		"field":         invalidArgument(unknownOperations["field"]),
		"kind":          invalidArgument(unknownOperations["kind"]),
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
	p.next(txnRoute, dropResponse, invalidArgument(unknownOperations["field"]))
	c.refresh(key, time.Hour).failsWith(failure{Code: "UNKNOWN_COMMAND", Outcome: "unknown"})
	e.requireStored(key, "value", time.Hour)
}
