//go:build unix

package conformance

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	registerRoute  = "/v1/clients/register"
	keepaliveRoute = "/v1/clients/keepalive"
)

var sessionCases = []testCase{
	{name: "session writes", run: testSessionWrites},
	{name: "session lost responses", run: testSessionLostResponses},
	{name: "session late duplicate", run: testLateDuplicate},
	{name: "session timeout", run: testSessionTimeout},
	{name: "session cancelled write", run: testSessionCancelledWrite, cancels: true},
	{name: "session expiry in flight", run: testExpiryInFlight},
	{name: "session ephemeral keys", run: testEphemeralKeys},

	{name: "lock queue", run: testLockQueue, advanced: true},
	{name: "lock forced release", run: testForcedRelease, advanced: true},
	{name: "lock cancelled", run: testCancelledLock, cancels: true, advanced: true},
	{name: "lock unanswered join", run: testUnansweredJoin, advanced: true},
	{name: "lock holder cut off", run: testHolderCutOff, timed: true, advanced: true},
	{name: "lock holder paused", run: testPausedHolder, advanced: true},
}

// create starts a request whose result is an object in the driver, which later requests can name as
// their client.
func (c *client) create(op string, fields ...object) (*client, *call) {
	created := &client{t: c.t, driver: c.driver, name: fmt.Sprint(op, "-", clients.Add(1))}
	return created, c.send(op, append(fields, object{"as": created.name})...)
}

func (c *client) session(options ...object) *client {
	s, opening := c.create("session", options...)
	opening.succeeds()
	return s
}

func (c *client) putEphemeral(key string) *client {
	lifetime, put := c.create("put_ephemeral", object{"key": key, "value": "alive"})
	put.succeeds()
	return lifetime
}

func (c *client) resolve(write *call) *call {
	return c.send("resolve", object{"target": write.id}, patient)
}

var (
	patient       = object{"timeout_ms": waitTimeout.Milliseconds()}
	ephemeralLost = failure{Code: "EPHEMERAL_LOST"}
)

func (r httpRequest) parameter(name string) string {
	_, text, _ := strings.Cut(r.uri, "?")
	query, _ := url.ParseQuery(text) // a malformed query has no parameters
	return query.Get(name)
}

// when applies a fault only to requests that have a query parameter with this value.
func when(name, value string, f fault) fault {
	return func(x *transit) {
		if x.request.parameter(name) == value {
			f(x)
		} else {
			pass(x)
		}
	}
}

// distinct returns the different values that a query parameter has in the requests.
func distinct(name string, requests []httpRequest) map[string]bool {
	values := map[string]bool{}
	for _, r := range requests {
		values[r.parameter(name)] = true
	}
	return values
}

func (p *proxy) last(route string) httpRequest {
	requests := p.received(route)
	return requests[len(requests)-1]
}

// expire makes the cluster expire a registration. Any goroutine may call it.
func (c *cluster) expire(t *testing.T, clientID string) {
	response, err := c.exchange(httpRequest{http.MethodPost, "/v1/clients/expire?ids=" + clientID, c.rootHeader(), nil})
	assert.NoError(t, err)
	assert.Equal(t, http.StatusOK, response.status, "%s", response.body)
	c.catchUp(t)
}

// catchUp waits until every node has applied all acknowledged writes. A follower that lags still
// replays responses that the leader has deleted. Any goroutine may call it.
func (c *cluster) catchUp(t *testing.T) {
	read := httpRequest{http.MethodGet, "/v1/kv?limit=1", c.rootHeader(), nil}
	for _, endpoint := range c.urls() {
		assert.Eventually(t, func() bool {
			response, err := c.exchangeWith(t.Context(), endpoint, read)
			return err == nil && response.status == http.StatusOK
		}, waitTimeout, pollEvery)
	}
}

func (c *cluster) rootHeader() http.Header {
	return http.Header{"Authorization": {"Bearer " + c.tokens["root"]}}
}

// redeliver sends a copy of a request to the cluster, and checks its response.
func (e *env) redeliver(r httpRequest, want string) {
	e.cluster.catchUp(e.T)
	response, err := e.cluster.exchange(r)
	require.NoError(e, err)
	require.Regexp(e, want, string(response.body))
}

func testSessionWrites(e *env) {
	c, p := e.proxied()
	s, key := c.session(), e.key("k")
	s.put(key, binary("\xff")).succeeds()
	require.Equal(e, "\xff", e.value(key))
	s.compareAndSwap(key, nil, "0").returns(false)
	s.compareAndSwap(key, binary("\xff"), "5").returns(true)
	s.increment(key, object{"by": "-2"}).returns("3")
	s.increment(key, object{"by": "-4", "min": "0"}).failsWith(failure{Code: "BELOW_MIN", Outcome: "not_applied"})
	s.put(strings.Repeat("k", 5000), "").failsWith(failure{Code: "KEY_TOO_LONG", Outcome: "not_applied"})
	s.send("delete", object{"key": key}).succeeds()
	require.Equal(e, missing, e.value(key))
	require.Equal(e, "7", p.last(txnRoute).parameter("first_outstanding"), "failed writes are acknowledged too")

	s.send("close").succeeds()
	s.increment(key).failsWith(failure{Code: "CLIENT_CLOSED", Outcome: "not_applied"})
	for _, r := range p.received(anyRoute) {
		require.Empty(e, r.header.Get("Idempotency-Key"))
		require.NotContains(e, r.uri, r.header.Get("Kvonce-Secret"))
	}
	reader := e.connect(object{"token": e.cluster.tokens["reader"]}).session()
	require.Equal(e, "NOT_ALLOWED", reader.increment(key).fails().Code)
	require.Equal(e, missing, e.value(key))
}

func testSessionLostResponses(e *env) {
	c, p := e.proxied()
	p.next(registerRoute, lostResponses...)
	p.next(txnRoute, lostResponses...)
	s, key := c.session(), e.key("counter")
	s.increment(key).returns("1")
	for _, name := range []string{"client_id", "sequence", "salt"} {
		require.Len(e, distinct(name, p.received(txnRoute)), 1, name)
	}
	require.Greater(e, len(p.received(txnRoute)), len(lostResponses))
	for _, r := range p.received(registerRoute) {
		require.Equal(e, p.last(txnRoute).header.Get("Kvonce-Secret"), r.header.Get("Kvonce-Secret"))
	}
	s.increment(key).returns("2")
}

func testLateDuplicate(e *env) {
	c, p := e.proxied()
	p.next(txnRoute, dropRequest)
	s, key := c.session(), e.key("counter")
	s.increment(key).returns("1")
	delayed := p.received(txnRoute)[0]
	e.redeliver(delayed, `"number":1\b|STALE_SEQUENCE`) // a keepalive may have acknowledged it
	s.increment(key).returns("2")
	e.redeliver(delayed, "STALE_SEQUENCE")
	s.send("close").succeeds()
	e.redeliver(delayed, "UNKNOWN_CLIENT")
	require.Equal(e, "2", e.value(key))
}

// abandonments are the fates of a write whose caller has stopped waiting.
var abandonments = map[string]abandonment{"applied": {withholdResponse, 1}, "not applied": {hang, 0}}

type abandonment struct {
	fault   fault
	effects int
}

func testSessionTimeout(e *env) {
	each(e, abandonments, func(e *env, a abandonment) {
		var s *client
		e, p, write := timeOutAfter(e, 1, txnRoute, func(e *env, c *client, p *proxy) *call {
			p.always(txnRoute, when("sequence", "1", a.fault))
			s = c.session()
			return s.increment(e.key("counter"))
		})
		write.failsWith(failure{Outcome: "unknown"})
		a.verify(e, p, s, write)
	})
}

func testSessionCancelledWrite(e *env) {
	each(e, abandonments, func(e *env, a abandonment) {
		c, p := e.proxied(timingOut)
		p.always(txnRoute, when("sequence", "1", a.fault))
		s := c.session()
		write := s.increment(e.key("counter"), patient)
		eventually(e.T, "the write is sent", func() bool { return len(p.received(txnRoute)) > 0 })
		write.cancel()
		write.failsWith(failure{Kind: "cancelled", Outcome: "unknown"})
		a.verify(e, p, s, write)
	})
}

// verify checks that a write stays outstanding, and that the session resolves it automatically.
func (a abandonment) verify(e *env, p *proxy, s *client, write *call) {
	key, original := e.key("counter"), p.received(txnRoute)[0]
	eventually(e.T, "the write has its effect", func() bool { return a.effects == 0 || e.value(key) == "1" })
	firstOutstanding := func() string {
		s.put(e.key("other"), "", patient).succeeds()
		for _, r := range slices.Backward(p.received(txnRoute)) {
			if r.parameter("sequence") != "1" {
				return r.parameter("first_outstanding")
			}
		}
		return ""
	}
	require.Equal(e, "1", firstOutstanding())

	// Attempts that are still in flight stay held, so only the cancellation decides the outcome.
	p.heal()
	eventually(e.T, "the write is acknowledged", func() bool { return firstOutstanding() != "1" })
	if a.effects == 1 {
		require.Equal(e, "1", resultOf[txnResult](s.resolve(write)).Results[0].Number)
	} else {
		s.resolve(write).failsWith(failure{Code: "CANCELLED", Outcome: "not_applied"})
	}
	e.redeliver(original, "STALE_SEQUENCE")
	s.increment(key, patient).returns(fmt.Sprint(a.effects + 1))
	require.Len(e, distinct("client_id", p.received(txnRoute)), 1)
}

func testExpiryInFlight(e *env) {
	each(e, map[string]bool{"before it runs": false, "after it ran": true}, func(e *env, ran bool) {
		c, p := e.proxied()
		s, key := c.session(), e.key("counter")
		lifetime := s.putEphemeral(e.key("member"))
		old := p.last(txnRoute).parameter("client_id")
		var expiry sync.Once
		p.always(txnRoute, when("client_id", old, func(x *transit) {
			expiry.Do(func() {
				if ran {
					x.forward()
				}
				e.cluster.expire(e.T, old)
			})
			pass(x)
		}))
		if write := s.increment(key); ran {
			write.failsWith(failure{Code: "CLIENT_EXPIRED", Outcome: "applied"})
			require.Len(e, distinct("client_id", p.received(txnRoute)), 1, "the write must not be resent")
		} else {
			write.returns("1")
		}
		lifetime.send("check").failsWith(ephemeralLost)
		s.increment(key).returns("2")
		require.Len(e, distinct("client_id", p.received(txnRoute)), 2)
	})
}

func testEphemeralKeys(e *env) {
	s, member, claimed := e.session(), e.key("member"), e.key("claimed")
	lifetime := s.putEphemeral(member)
	claim := object{"then": []object{{"put": object{"key": claimed, "value": "mine", "ephemeral": true}}}}
	s.send("txn", claim).succeeds()
	e.send("txn", claim).failsWith(failure{Outcome: "not_applied"})
	loss := lifetime.send("wait_lost")
	lifetime.send("check").succeeds()
	require.Equal(e, []string{"alive", "mine"}, []string{e.value(member), e.value(claimed)})
	require.False(e, loss.finished())

	s.send("close").succeeds()
	loss.succeeds()
	lifetime.send("check").failsWith(ephemeralLost)
	require.Equal(e, []string{missing, missing}, []string{e.value(member), e.value(claimed)})
}
