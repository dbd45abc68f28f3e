//go:build unix

package conformance

import (
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

var dead = failure{Code: "DEAD", Action: "dead_letter"}

func testAttemptLimit(e *env) {
	options := modes["rerunnable"].options.with(object{"max_attempts": 2, "body": "the payload"})
	e.deliver(e.releasing(), options, raising("raise", "a bug")).failsWith(failure{Kind: "handler"})
	e.deliver(e.client, options, raising("raise", "a bug")).failsWith(dead)
	requireRejected(e, dead, options)

	var page struct {
		DeadLetters []struct {
			Payload string `json:"payload"`
		} `json:"dead_letters"`
	}
	e.cluster.getJSON(e.T, "/v1/inbox/dead-letters/"+e.unique+"/"+messageKey, &page)
	require.Len(e, page.DeadLetters, 1)
	require.Equal(e, "the payload", page.DeadLetters[0].Payload)
}

// The limit must not reject a message that may have had a side effect.
func testMaybeSent(e *env) {
	options := modes["window"].options.with(object{"max_attempts": 2})
	for _, want := range []struct {
		step      string
		maybeSent bool
	}{{"not_sent", false}, {"raise", false}, {"not_sent", true}} {
		delivery := e.deliver(e.releasing(), options, raising(want.step, "the bank timed out"))
		delivery.failsWith(failure{Kind: "handler"})
		got := delivery.started()
		require.Equal(e, want.maybeSent, got.MaybeSent)
		require.Equal(e, got.IdempotencyKey+"-capture", got.StepKey)
	}
	e.deliver(e.client, options, returning("done")).returns("done")
}

func testGiveUp(e *env) {
	each(e, modes, func(e *env, m mode) {
		e.deliver(e.client, m.options, raising("give_up", "no such account"), object{"not_sent": true}).failsWith(dead)
		requireRejected(e, dead, m.options)

		e.once(e.unique, "maybe sent", m.options, raising("give_up", "no such account")).fails()
		want := "uncertain"
		if m.options["rerunnable"] != nil {
			want = "dead"
		}
		require.Equal(e, want, e.cluster.message(e.T, e.unique, "maybe sent").State)
	})
}

func testDeclined(e *env) {
	declined := failure{Kind: "declined", Message: "card expired"}
	e.deliver(e.client, staging(e.counting(), "decline"), returning("card expired")).failsWith(declined)
	declined.Replayed = true
	requireRejected(e, declined)
	require.Equal(e, "1", e.counter())
}

// The duplicate waits until the first client has recorded the result in the background.
func testCompletionAfterOutage(e *env) {
	e, p, delivery := timeOutAfter(e, 1, completeRoute, func(e *env, c *client, p *proxy) *call {
		p.always(completeRoute, notReady)
		return e.deliver(c, staging(e.counting()), returning("done"))
	})
	delivery.failsWith(failure{Outcome: "unknown", Action: "retry"})
	p.heal()
	requireDuplicate(e, "done")
	require.Equal(e, "1", e.counter())
}

// testProviderRetries checks what the webhook guide says about the retries of a failed delivery.
func testProviderRetries(e *env) {
	advice := doctest.Paragraph(e.T, webhooksGuide, "provider-retries")
	require.Contains(e, advice, "after 8 failures")
	e.deliver(e.client, raising("raise", "a bug")).failsWith(failure{Kind: "handler"})
	for range 8 {
		requireRejected(e, uncertain)
	}

	require.Contains(e, advice, "`rerunnable`")
	safe := modes["rerunnable"].options
	e.releasing().once(e.unique, "safe", safe, raising("raise", "a bug")).failsWith(failure{Kind: "handler"})
	e.once(e.unique, "safe", safe, returning("done")).returns("done")
}
