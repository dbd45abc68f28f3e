//go:build unix

package conformance

import (
	"net/http"
	"strings"

	"github.com/stretchr/testify/require"
)

func idempotencyKey(r httpRequest) string { return strings.Trim(r.header.Get("Idempotency-Key"), `"`) }

// requireRetries checks that there were more attempts than lost responses, and that all attempts
// were identical.
func requireRetries(e *env, attempts []httpRequest, lost int) {
	e.Helper()
	require.Greater(e, len(attempts), lost)
	first := attempts[0]
	for _, r := range attempts {
		require.Equal(e, []string{first.method, first.uri, idempotencyKey(first), string(first.body)},
			[]string{r.method, r.uri, idempotencyKey(r), string(r.body)})
	}
}

func testIdempotencyKey(e *env) {
	key, chosen := e.key("counter"), object{"idempotency_key": e.unique}
	e.increment(key, chosen).returns("1")
	e.connect().increment(key, chosen).returns("1")
	e.increment(key, chosen, object{"by": "2"}).
		failsWith(failure{Code: "IDEMPOTENCY_KEY_REUSED", Status: http.StatusUnprocessableEntity, IdempotencyKey: e.unique})
	e.increment(key).returns("2")
	e.increment(key).returns("3")
}

func testLostWriteResponses(e *env) {
	// Before each write, the key is at its first version and has the value "1".
	writes := map[string]func(c *client, key string){
		"put":              func(c *client, key string) { c.put(key, "2").succeeds() },
		"increment":        func(c *client, key string) { c.increment(key).returns("2") },
		"compare and swap": func(c *client, key string) { c.compareAndSwap(key, "1", "2").returns(true) },
		"txn": func(c *client, key string) {
			txn := object{"compare": []object{{"key": key, "number": "1"}}, "then": []object{{"increment": object{"key": key}}}}
			require.True(c.t, resultOf[txnResult](c.send("txn", txn)).Succeeded)
		},
	}
	each(e, writes, func(e *env, write func(*client, string)) {
		key := e.key("key")
		e.put(key, "1").succeeds()
		c, p := e.proxied()
		p.next(anyRoute, lostResponses...)
		write(c, key)
		requireRetries(e, p.received(anyRoute), len(lostResponses))
		stored := resultOf[entry](e.get(key))
		require.Equal(e, "2", string(stored.Value))
		require.EqualValues(e, 2, stored.Version)
	})

	// A retried delete must not remove a value that another client wrote after the first attempt.
	key := e.key("deleted")
	e.put(key, "old").succeeds()
	c, p := e.proxied()
	p.always(anyRoute, dropResponse)
	deletion := c.send("delete", object{"key": key})
	eventually(e.T, "the key is deleted", func() bool { return e.value(key) == missing })
	e.put(key, "new").succeeds()
	p.heal()
	deletion.succeeds()
	require.Equal(e, "new", e.value(key))
}

func testReadTimeout(e *env) {
	c, p := e.proxied(timingOut)
	p.always(anyRoute, hang)
	c.get(e.key("key")).failsWith(failure{})
	p.heal()
	c.get(e.key("key"), object{"timeout_ms": waitTimeout.Milliseconds()}).returns(nil)
}

// resolve repeats an increment whose outcome is unknown, using the same idempotency key, and checks
// that the increment is applied once.
func resolve(e *env, p *proxy, key string, unknown failure) {
	e.Helper()
	require.NotEmpty(e, unknown.IdempotencyKey)
	require.Equal(e, idempotencyKey(p.received(anyRoute)[0]), unknown.IdempotencyKey)
	e.increment(key, object{"idempotency_key": unknown.IdempotencyKey}).returns("1")
	require.Equal(e, "1", e.value(key))
}

func testUnknownOutcome(e *env) {
	each(e, map[string]fault{"applied": withholdResponse, "not applied": hang}, func(e *env, f fault) {
		e, p, write := timeOutAfter(e, 1, anyRoute, func(e *env, c *client, p *proxy) *call {
			p.always(anyRoute, f)
			return c.increment(e.key("counter"))
		})
		resolve(e, p, e.key("counter"), write.failsWith(failure{Outcome: "unknown"}))
	})
}

// A rejection applies to only one attempt, so it does not resolve the unknown outcome of an earlier
// attempt.
func testUnknownThenRejected(e *env) {
	rejections := map[string]fault{"503": notReady, "401": withToken("revoked"), "403": withToken(e.cluster.tokens["reader"])}
	each(e, rejections, func(e *env, rejection fault) {
		e, p, write := timeOutAfter(e, 2, anyRoute, func(e *env, c *client, p *proxy) *call {
			p.next(anyRoute, dropResponse)
			p.always(anyRoute, rejection)
			return c.increment(e.key("counter"))
		})
		resolve(e, p, e.key("counter"), write.failsWith(failure{Outcome: "unknown"}))
	})
}

func testCancelledWrite(e *env) {
	c, p := e.proxied()
	p.always(anyRoute, withholdResponse)
	key := e.key("counter")
	write := c.increment(key)
	eventually(e.T, "the write is applied", func() bool { return e.value(key) == "1" })
	write.cancel()
	resolve(e, p, key, write.failsWith(failure{Kind: "cancelled"}))
}

// A node closes the connection without reading such a request, which a client would take for an
// outage.
func testOversizedArgument(e *env) {
	tooLarge := failure{Code: "REQUEST_TOO_LARGE"}
	e.client.send("list", object{"prefix": strings.Repeat("k", 300<<10)}).failsWith(tooLarge)
	e.client.send("put", object{"key": e.key("big"), "value": strings.Repeat("v", 7<<20)}).failsWith(tooLarge)
	require.Equal(e, missing, e.value(e.key("big")))
}
