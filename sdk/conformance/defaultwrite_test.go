//go:build unix

package conformance

import (
	"crypto/rand"
	"encoding/hex"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// defaultWriteCases check writes without an idempotency key. A process has one registration for each
// set of endpoints, so every proxy gets a new one.
var defaultWriteCases = []testCase{
	{name: "default write shared registration", run: testSharedRegistration},
	{name: "default write tokens", run: testRegistrationPerToken},
	{name: "default write lost registration responses", run: testLostRegistrationResponses},
	{name: "default write rejected", run: testRejectedDefaultWrite},
	{name: "default write ephemeral", run: testEphemeralDefaultWrite},
	{name: "default write behind a gateway", run: testRegistrationRejectedByGateway},
	{name: "default write expiry in flight", run: testDefaultWriteExpiryInFlight},
	{name: "default write in a snapshot copy", run: testSnapshotCopy},
	{name: "default write large response", run: testLargeResponseAcknowledged},
	{name: "large reading transaction", run: testLargeReadingTransaction},
}

// increments increments a counter from concurrent workers, and returns the results.
func (c *client) increments(key string, count, workers int) []string {
	c.t.Helper()
	return resultOf[[]string](c.send("increments", object{"key": key, "count": count, "workers": workers}))
}

// registrations returns how many registrations have sent writes through the proxy.
func (p *proxy) registrations() int {
	clientIDs := map[string]bool{}
	for _, sent := range p.sequenced() {
		clientIDs[sent.clientID] = true
	}
	return len(clientIDs)
}

// fill stores a value of the given size without an SDK, and returns an operation that gets it.
func (e *env) fill(name string, size int) object {
	response := e.cluster.asRoot(e.T, http.MethodPut, keyRoute+url.PathEscape(e.key(name)), strings.Repeat("v", size))
	require.Less(e, response.status, http.StatusMultipleChoices, "%s", response.body)
	return object{"get": object{"key": e.key(name)}}
}

// A service may create a client for each request, and never close it.
func testSharedRegistration(e *env) {
	const concurrent = 8
	first, p := e.proxied()
	requireConsecutive(e.T, first.increments(e.key("counter"), concurrent, concurrent), 1, concurrent)
	for i := range slow.Size(20, 100) {
		e.connect(object{"endpoints": []string{p.url}}).perform(e.addOne()).returns(strconv.Itoa(concurrent + i + 1))
	}
	first.perform(e.addOne()).succeeds()

	require.Equal(e, 1, p.registrations())
	for _, r := range p.received(registerRoute) {
		require.Equal(e, p.sequenced()[0].secret, r.header.Get("Kvonce-Secret"))
	}
	require.Empty(e, p.keyed())
}

func testRegistrationPerToken(e *env) {
	app, p := e.proxied()
	root := e.connect(object{"endpoints": []string{p.url}, "token": e.cluster.tokens["root"]})
	for i, c := range []*client{app, root, app, root} {
		c.perform(e.addOne()).returns(strconv.Itoa(i + 1))
	}
	require.Equal(e, 2, p.registrations())
	require.Empty(e, p.keyed(), "a client that used the other's registration would fall back to a key")
}

func testLostRegistrationResponses(e *env) {
	c, p := e.proxied()
	p.next(registerRoute, lostResponses...)
	c.perform(e.addOne()).returns("1")
	require.Greater(e, len(p.received(registerRoute)), len(lostResponses))
	for _, r := range p.received(registerRoute) {
		require.Equal(e, p.last(incrementRoute).header.Get("Kvonce-Secret"), r.header.Get("Kvonce-Secret"))
	}
}

// The cluster discards the response of a declined write, but a repeat must not run that write again.
func testRejectedDefaultWrite(e *env) {
	c, p := e.proxied()
	debit := e.addOne().with(object{"by": "-5", "min": "0"})
	got := c.perform(debit).failsWith(failure{Code: "BELOW_MIN", Outcome: "not_applied"})
	c.put(e.key("counter"), "100").succeeds()
	require.Equal(e, "2", p.last(keyRoute).parameter("first_outstanding"), "a failed write is acknowledged too")
	c.perform(debit, withKey(got.IdempotencyKey)).failsWith(failure{Code: "ANSWER_GONE", Outcome: "not_applied"})
	require.Equal(e, "100", e.value(e.key("counter")))
	require.Empty(e, p.keyed())
}

// Nothing renews the shared registration, so an ephemeral key would disappear without notice.
func testEphemeralDefaultWrite(e *env) {
	k := e.unresolved(hideRequest, e.addOne())
	c, p := e.proxied()
	put := []object{{"put": object{"key": e.key("member"), "value": "alive", "ephemeral": true}}}
	for _, branch := range []string{"then", "else"} {
		for _, options := range []object{{}, withKey(e.unique), withKey(k.String())} {
			got := c.send("txn", object{branch: put}, options).
				failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "not_applied"})
			require.Contains(e, got.Message, "session")
		}
	}
	require.Empty(e, p.received(anyRoute))
}

func testRegistrationRejectedByGateway(e *env) {
	gateways := map[string]fault{"403": gatewayPage(http.StatusForbidden), "404": gatewayPage(http.StatusNotFound)}
	each(e, gateways, func(e *env, rejection fault) {
		c, p := e.proxied()
		p.always(registerRoute, rejection)
		p.next(incrementRoute, lostResponses...)
		c.perform(e.addOne()).returns("1")
		require.Len(e, p.keyed(), 1)

		p.always(incrementRoute, hideOutcome)
		unknown := c.perform(e.addOne()).failsWith(failure{Outcome: "unknown"})
		e.perform(e.addOne(), withKey(unknown.IdempotencyKey)).returns("2")
		require.Len(e, p.keyed(), 2)

		p.heal()
		awaitSequencedWrites(e, c, p)
	})
}

// awaitSequencedWrites waits until a client that has fallen back to keys uses the registry again.
func awaitSequencedWrites(e *env, c *client, p *proxy) {
	eventually(e.T, "a write is sequenced", func() bool {
		c.put(e.key("probe"), "").succeeds()
		return p.last(keyRoute).parameter("sequence") != ""
	})
}

func testDefaultWriteExpiryInFlight(e *env) {
	each(e, map[string]bool{"before it runs": false, "after it ran": true}, func(e *env, ran bool) {
		c, p := e.proxied()
		c.put(e.key("first"), "").succeeds()
		old := p.last(keyRoute).parameter("client_id")
		var expiry sync.Once
		p.always(incrementRoute, when("client_id", old, func(x *transit) {
			expiry.Do(func() {
				if ran {
					defer dropRequest(x)
					x.forward()
				}
				e.cluster.expire(e.T, old)
			})
			pass(x)
		}))
		if write := c.perform(e.addOne()); ran {
			got := write.failsWith(failure{Code: "CLIENT_EXPIRED", Outcome: "applied"})
			require.Equal(e, old, parseTicket(e.T, got.IdempotencyKey).clientID)
		} else {
			write.returns("1")
		}
		c.perform(e.addOne()).returns("2")
		require.Equal(e, 2, p.registrations())
	})
}

// incrementDespite makes an increment whose number the cluster rejects with a code, so that it falls
// back to a key. After a slow attempt, it must fail instead, and another increment is returned.
func incrementDespite(e *env, c *client, code string) *call {
	began := time.Now()
	write := c.perform(e.addOne())
	if write.decode(new(any)) == nil || time.Since(began) < attemptLimit {
		return write
	}
	write.failsWith(failure{Code: code, Outcome: "unknown"})
	return c.perform(e.addOne())
}

// Two copies of a resumed VM snapshot have the same registration and the same next number. The test
// plays the copy that writes first, with the same command.
func testSnapshotCopy(e *env) {
	// start returns a registered client, and a function that makes the other copy's increments.
	start := func(e *env) (c *client, clientID string, writeInCopy func(sequence string) httpResponse) {
		c, p := e.proxied()
		c.perform(e.addOne()).returns("1")
		k := ticketOf(p.last(incrementRoute))
		k.salt = hex.EncodeToString([]byte(rand.Text()[:16]))
		request := httpRequest{method: http.MethodPost, uri: incrementRoute + url.PathEscape(e.key("counter"))}
		return c, k.clientID, func(sequence string) httpResponse {
			k.sequence, k.firstOutstanding = sequence, sequence
			response := e.sendSequenced(k, request)
			require.Equal(e, http.StatusOK, response.status, "%s", response.body)
			e.cluster.catchUp(e.T)
			return response
		}
	}
	each(e, map[string]func(*env){
		"stored": func(e *env) {
			c, _, writeInCopy := start(e)
			first := writeInCopy("2")
			incrementDespite(e, c, "SEQUENCE_REUSED").returns("3")
			c.perform(e.addOne()).returns("4")
			require.Equal(e, first.body, writeInCopy("2").body, "the other copy must keep its response")
		},
		"acknowledged": func(e *env) {
			c, _, writeInCopy := start(e)
			writeInCopy("2")
			writeInCopy("3")
			c.perform(e.addOne()).failsWith(failure{Code: "STALE_SEQUENCE", Outcome: "unknown"})
			c.perform(e.addOne()).returns("4")
		},
		"expired": func(e *env) {
			c, clientID, writeInCopy := start(e)
			writeInCopy("2")
			e.cluster.expire(e.T, clientID)
			c.perform(e.addOne()).failsWith(failure{Code: "CLIENT_EXPIRED", Outcome: "unknown"})
			c.perform(e.addOne()).returns("3")
		},
	}, func(e *env, test func(*env)) { test(e) })
}

// No later write acknowledges the last response of a process, so a large one would occupy the quota.
func testLargeResponseAcknowledged(e *env) {
	c, p := e.proxied()
	c.send("txn", e.counting(e.fill("small", 2<<10))).succeeds()
	require.Empty(e, p.received(keepaliveRoute))

	// The acknowledgment has a short timeout, which can expire on a loaded machine.
	large := e.counting(e.fill("large", 5<<10))
	eventually(e.T, "a call acknowledges its response before it returns", func() bool {
		acknowledgments := make(chan httpResponse, 1)
		p.next(keepaliveRoute, func(x *transit) {
			response := x.forward()
			acknowledgments <- response
			x.respond(response)
		})
		defer p.heal()
		c.send("txn", large).succeeds()
		return len(acknowledgments) == 1
	})
	e.redeliver(p.last(txnRoute), "STALE_SEQUENCE")

	p.always(keepaliveRoute, hang)
	got := resultOf[txnResult](c.send("txn", large))
	require.Equal(e, e.counter(), got.Results[0].Number, "a failed acknowledgment must not fail the write")
}

// The response is too large to store with an idempotency key.
func testLargeReadingTransaction(e *env) {
	const size = 600_000
	got := resultOf[txnResult](e.send("txn", object{"then": []object{e.fill("a", size), e.fill("b", size)}}))
	require.Len(e, got.Results, 2)
	for _, result := range got.Results {
		require.Equal(e, size, len(result.Entry.Value))
	}
}
