//go:build unix

package conformance

import (
	"strings"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// requireRerun delivers the case's message, and checks that the handler function runs again as the
// attempt that follows the given one.
func requireRerun(e *env, previous attempt, options ...object) {
	e.Helper()
	rerun := e.deliver(e.client, append(options, returning("rerun"))...)
	rerun.returns("rerun")
	require.Equal(e, 1, count("effect", rerun))
	got := rerun.started()
	require.Equal(e, previous.IdempotencyKey, got.IdempotencyKey)
	require.Equal(e, previous.Number+1, got.Number)
	require.Greater(e, got.Fence, previous.Fence)
}

// requireRecovery checks how a message is redelivered after an attempt that may have caused its
// side effect.
func requireRecovery(e *env, m mode, previous attempt) {
	e.Helper()
	if m.reruns {
		requireRerun(e, previous, m.options)
		requireDuplicate(e, "rerun", m.options)
		return
	}
	requireRejected(e, uncertain, m.options)
	record := e.message()
	require.Equal(e, "uncertain", record.State)
	require.Equal(e, previous.IdempotencyKey, record.DownstreamKey)
}

func raising(step, text string) object { return steps(step).with(object{"message": text}) }

func testException(e *env) {
	each(e, modes, func(e *env, m mode) {
		first := e.deliver(e.releasing(), m.options, raising("raise", "the bank timed out"))
		first.failsWith(failure{Kind: "handler", Message: "the bank timed out"})
		record := e.message()
		require.NotEqual(e, "in_progress", record.State)
		require.Equal(e, 1, record.Failures)
		require.Contains(e, record.LastError, "the bank timed out")
		requireRecovery(e, m, first.started())
	})
}

func testLongException(e *env) {
	// For at least three of these paddings, the 1,024-byte limit falls in the middle of a
	// character.
	each(e, map[string]string{"0": "", "1": "a", "2": "ab", "3": "abc"}, func(e *env, padding string) {
		text := padding + strings.Repeat("🔑", 1000)
		e.deliver(e.client, raising("raise", text)).failsWith(failure{Kind: "handler", Message: text})
		reason := e.message().LastError
		require.Contains(e, reason, padding+"🔑")
		require.NotContains(e, reason, string(utf8.RuneError))
	})
}

func testUnreportedException(e *env) {
	c, p := e.proxied()
	p.always(beginRoute, pass) // Let all begin requests through, because the client retries a slow one.
	p.always(anyRoute, withToken("revoked"))
	e.deliver(c, raising("raise", "the bank timed out")).failsWith(failure{Kind: "handler", Message: "the bank timed out"})
	require.Greater(e, len(p.received(anyRoute)), len(p.received(beginRoute)))
}

// If a handler raises an error that concerns a different message, the receiver must not acknowledge
// or dead-letter the message that is being handled.
func testNestedError(e *env) {
	e.once(e.unique, "inner", object{"body": "original"}, steps("unstorable")).failsWith(failure{Action: "ack"})
	for action, body := range map[string]string{"ack": "original", "dead_letter": "conflicting"} {
		inner := steps("effect").with(object{"op": "once", "client": e.name, "consumer": e.unique, "key": "inner", "body": body})
		e.send("once", inner).failsWith(failure{Action: action})
		got := e.once(e.unique, "outer "+action, steps("nested"), object{"nested": inner}).fails()
		require.Contains(e, []string{"", "retry"}, got.Action, "%+v", got)
		require.NotEqual(e, "applied", got.Outcome, "%+v", got)
	}
}

func testNotSent(e *env) {
	each(e, modes, func(e *env, m mode) {
		first := e.deliver(e.releasing(), m.options, raising("not_sent", "connection refused"))
		first.failsWith(failure{Kind: "handler"})
		require.Equal(e, "released", e.message().State)
		requireRerun(e, first.started(), m.options)
	})
}
