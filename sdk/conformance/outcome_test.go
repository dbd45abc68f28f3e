//go:build unix

package conformance

import (
	"cmp"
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

// identity returns the options that decide how the cluster recognizes the retries of a case's write.
type identity func(*env) object

var identities = map[string]identity{
	"default":      func(*env) object { return object{} },
	"caller's key": func(e *env) object { return withKey(e.unique) },
}

func withKey(idempotencyKey string) object { return object{"idempotency_key": idempotencyKey} }

func testLostWriteResponses(e *env) {
	type write struct {
		route string
		run   func(c *client, key string, options object)
	}
	// Before each write, the key is at its first version and has the value "1".
	writes := map[string]write{
		"put": {keyRoute, func(c *client, key string, options object) { c.put(key, "2", options).succeeds() }},
		"increment": {incrementRoute, func(c *client, key string, options object) {
			c.increment(key, options).returns("2")
		}},
		"compare and swap": {txnRoute, func(c *client, key string, options object) {
			c.compareAndSwap(key, "1", "2", options).returns(true)
		}},
		"txn": {txnRoute, func(c *client, key string, options object) {
			txn := object{"compare": []object{{"key": key, "number": "1"}}, "then": []object{{"increment": object{"key": key}}}}
			require.True(c.t, resultOf[txnResult](c.send("txn", txn, options)).Succeeded)
		}},
	}
	each(e, writes, func(e *env, w write) {
		each(e, identities, func(e *env, identify identity) {
			key := e.key("key")
			e.put(key, "1").succeeds()
			c, p := e.proxied()
			p.next(w.route, lostResponses...)
			w.run(c, key, identify(e))
			requireRetries(e, p.received(w.route), len(lostResponses))
			stored := resultOf[entry](e.get(key))
			require.Equal(e, "2", string(stored.Value))
			require.EqualValues(e, 2, stored.Version)
		})
	})
	each(e, identities, testLostDeleteResponses)
}

// A retried delete must not remove a value that another client wrote after the first attempt.
func testLostDeleteResponses(e *env, identify identity) {
	key := e.key("deleted")
	e.put(key, "old").succeeds()
	c, p := e.proxied()
	p.always(keyRoute, dropResponse)
	deletion := c.send("delete", object{"key": key}, identify(e))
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

// resolve repeats an increment whose outcome is unknown, using its error's idempotency key, and
// checks that the increment is applied once.
func resolve(e *env, p *proxy, key string, unknown failure) {
	e.Helper()
	sent := p.received(incrementRoute)[0]
	require.Equal(e, cmp.Or(idempotencyKey(sent), ticketOf(sent).String()), unknown.IdempotencyKey)
	e.increment(key, withKey(unknown.IdempotencyKey)).returns("1")
	require.Equal(e, "1", e.value(key))
}

func testUnknownOutcome(e *env) {
	each(e, map[string]fault{"applied": withholdResponse, "not applied": hang}, func(e *env, f fault) {
		resolveAfterTimeout(e, 1, func(p *proxy) { p.always(incrementRoute, f) })
	})
}

// A rejection applies to only one attempt, so it does not resolve the unknown outcome of an earlier
// attempt.
func testUnknownThenRejected(e *env) {
	rejections := map[string]fault{"503": notReady, "401": withToken("revoked"), "403": withToken(e.cluster.tokens["reader"])}
	each(e, rejections, func(e *env, rejection fault) {
		resolveAfterTimeout(e, 2, func(p *proxy) {
			p.next(incrementRoute, dropResponse)
			p.always(incrementRoute, rejection)
		})
	})
}

// resolveAfterTimeout checks that the injected faults leave an increment's outcome unknown after the
// given number of attempts, and then resolves it.
func resolveAfterTimeout(e *env, attempts int, inject func(*proxy)) {
	each(e, identities, func(e *env, identify identity) {
		e, p, write := timeOutAfter(e, attempts, incrementRoute, func(e *env, c *client, p *proxy) *call {
			inject(p)
			return c.increment(e.key("counter"), identify(e))
		})
		resolve(e, p, e.key("counter"), write.failsWith(failure{Outcome: "unknown"}))
	})
}

func testCancelledWrite(e *env) {
	each(e, identities, func(e *env, identify identity) {
		c, p := e.proxied()
		p.always(incrementRoute, withholdResponse)
		key := e.key("counter")
		write := c.increment(key, identify(e))
		eventually(e.T, "the write is applied", func() bool { return e.value(key) == "1" })
		write.cancel()
		resolve(e, p, key, write.failsWith(failure{Kind: "cancelled"}))
	})
}

// A node closes the connection without reading such a request, which a client would take for an
// outage.
func testOversizedArgument(e *env) {
	tooLarge := failure{Code: "REQUEST_TOO_LARGE"}
	e.client.send("list", object{"prefix": strings.Repeat("k", 300<<10)}).failsWith(tooLarge)
	e.client.send("put", object{"key": e.key("big"), "value": strings.Repeat("v", 7<<20)}).failsWith(tooLarge)
	require.Equal(e, missing, e.value(e.key("big")))
}
