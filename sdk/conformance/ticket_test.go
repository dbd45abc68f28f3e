//go:build unix

package conformance

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// ticketCases check the ticket, which is the idempotency key of an unresolved default write's error.
var ticketCases = []testCase{
	{name: "ticket format", run: testTicketFormat},
	{name: "ticket after later writes", run: testTicketAfterLaterWrites},
	{name: "ticket of an unsent write", run: testTicketOfUnsentWrite},
	{name: "ticket of a denied write", run: testTicketOfDeniedWrite},
	{name: "ticket of an applied write after expiry", run: testAppliedTicketAfterExpiry},
	{name: "ticket of an unapplied write after expiry", run: testUnappliedTicketAfterExpiry},
	{name: "ticket damaged", run: testDamagedTicket},
	{name: "ticket with another command", run: testTicketWithAnotherCommand},
	{name: "ticket in a raw header", run: testTicketInRawHeader},
	{name: "ticket acknowledged", run: testAcknowledgedTicket},
}

const ticketPrefix = "kvonce-write·"

var ticketPattern = regexp.MustCompile(
	`^` + ticketPrefix + `([0-9a-f]{32})\.(\d+)\.(\d+)\.(\d+)\.([0-9a-f]{32})\.([0-9a-f]{32})$`)

// ticket has the values with which any process can send a default write again.
type ticket struct{ clusterID, clientID, sequence, firstOutstanding, salt, secret string }

func parseTicket(t *testing.T, text string) ticket {
	t.Helper()
	fields := ticketPattern.FindStringSubmatch(text)
	require.NotNil(t, fields, "%q is not a ticket", text)
	return ticket{fields[1], fields[2], fields[3], fields[4], fields[5], fields[6]}
}

// ticketOf returns the values that a sequenced request carries.
func ticketOf(r httpRequest) ticket {
	return ticket{r.parameter("cluster_id"), r.parameter("client_id"), r.parameter("sequence"),
		r.parameter("first_outstanding"), r.parameter("salt"), r.header.Get("Kvonce-Secret")}
}

func (k ticket) String() string {
	fields := []string{k.clusterID, k.clientID, k.sequence, k.firstOutstanding, k.salt, k.secret}
	return ticketPrefix + strings.Join(fields, ".")
}

// sendSequenced sends a request with a ticket's values as the user "app", without an SDK.
func (e *env) sendSequenced(k ticket, r httpRequest) httpResponse {
	e.Helper()
	separator := "?"
	if strings.Contains(r.uri, "?") {
		separator = "&"
	}
	r.uri += fmt.Sprintf("%scluster_id=%s&client_id=%s&sequence=%s&first_outstanding=%s&salt=%s",
		separator, k.clusterID, k.clientID, k.sequence, k.firstOutstanding, k.salt)
	r.header = http.Header{"Authorization": {"Bearer " + e.cluster.tokens["app"]}, "Kvonce-Secret": {k.secret}}
	response, err := e.cluster.exchange(r)
	require.NoError(e, err)
	return response
}

// The SDKs do not retry after these faults, so a write's outcome is unknown at once.
var (
	hideOutcome = errorPage(http.StatusFailedDependency)
	hideRequest = gatewayPage(http.StatusFailedDependency)
)

// unresolved makes a default write that meets a fault, and returns its ticket.
func (p *proxy) unresolved(c *client, f fault, write object) ticket {
	c.t.Helper()
	for _, route := range writeRoutes {
		p.always(route, f)
	}
	got := c.perform(write).failsWith(failure{Outcome: "unknown"})
	p.heal()
	return parseTicket(c.t, got.IdempotencyKey)
}

// unresolved is like the proxy's method, for a write that has a registration to itself.
func (e *env) unresolved(f fault, write object) ticket {
	e.Helper()
	c, p := e.proxied()
	return p.unresolved(c, f, write)
}

// perform sends a request that names its own operation.
func (c *client) perform(request object, options ...object) *call {
	return c.send(request["op"].(string), request.with(options...))
}

func (c *client) repeat(write object, k ticket) *call { return c.perform(write, withKey(k.String())) }

// repeatFails checks that a repeat fails, and that its error has the ticket again.
func (c *client) repeatFails(write object, k ticket, want failure) {
	c.t.Helper()
	want.IdempotencyKey = k.String()
	c.repeat(write, k).failsWith(want)
}

// addOne returns a write that increments the case's counter.
func (e *env) addOne() object { return object{"op": "increment", "key": e.key("counter")} }

// writeMethod is a call of an SDK, with the HTTP request that has the same command.
type writeMethod struct {
	write   object
	request httpRequest
	// result is nil for a method whose result the driver ignores.
	result any
}

// writeMethods has every way to write. Each write succeeds if they run in this order.
func (e *env) writeMethods() []writeMethod {
	key, counter := e.key("key"), e.key("counter")
	keyURI, counterURI := keyRoute+url.PathEscape(key), incrementRoute+url.PathEscape(counter)
	request := func(method, uri, body string) httpRequest {
		return httpRequest{method: method, uri: uri, body: []byte(body)}
	}
	txn := func(body string) httpRequest {
		return request(http.MethodPost, txnRoute, strings.ReplaceAll(body, "KEY", `"key":`+strconv.Quote(key)))
	}
	const hour = 3_600_000
	return []writeMethod{
		{object{"op": "put", "key": key, "value": binary("\xff")}, request(http.MethodPut, keyURI, "\xff"), nil},
		{object{"op": "put", "key": key, "value": "é", "ttl_ms": hour},
			request(http.MethodPut, keyURI+"?ttl=1h", "é"), nil},
		{object{"op": "put", "key": key, "value": "kept", "keep_ttl": true},
			txn(`{"then":[{"put":{KEY,"value":"kept","keep_ttl":true}}]}`), nil},
		{object{"op": "refresh", "key": key, "ttl_ms": hour}, txn(`{"then":[{"refresh":{KEY,"ttl_ms":3600000}}]}`), nil},
		{object{"op": "delete", "key": key}, request(http.MethodDelete, keyURI, ""), nil},
		{object{"op": "increment", "key": counter}, request(http.MethodPost, counterURI, ""), "1"},
		{object{"op": "increment", "key": counter, "by": "2", "min": "0"},
			request(http.MethodPost, counterURI+"?by=2&min=0", ""), "3"},
		{object{"op": "compare_and_swap", "key": key, "expected": nil, "value": "a"},
			txn(`{"compare":[{KEY,"exists":false}],"then":[{"put":{KEY,"value":"a"}}]}`), true},
		{object{"op": "compare_and_swap", "key": key, "expected": "a", "value": "b", "ttl_ms": hour},
			txn(`{"compare":[{KEY,"value":"a"}],"then":[{"put":{KEY,"value":"b","ttl_ms":3600000}}]}`), true},
		{object{"op": "txn", "compare": []object{{"key": key, "op": ">", "version": "1"}},
			"then": []object{{"append": object{"key": key, "suffix": "c"}}}, "else": []object{{"get": object{"key": key}}}},
			txn(`{"compare":[{KEY,"op":">","version":1}],
				"then":[{"append":{KEY,"suffix":"c"}}],"else":[{"get":{KEY}}]}`), nil},
	}
}

// repeatThrough checks that a client's repeat of the write returns the first result.
func (m writeMethod) repeatThrough(c *client, k ticket) {
	c.t.Helper()
	if repeat := c.repeat(m.write, k); m.result == nil {
		repeat.succeeds()
	} else {
		repeat.returns(m.result)
	}
}

func (e *env) requireWriteMethodsRanOnce() {
	e.Helper()
	require.Equal(e, []string{"bc", "3"}, []string{e.value(e.key("key")), e.counter()})
}

// Every SDK must have the same tickets and commands. This case compares each with plain HTTP, so it
// also covers SDKs that never run in the same test.
func testTicketFormat(e *env) {
	c, p := e.proxied()
	for _, m := range e.writeMethods() {
		k := p.unresolved(c, hideOutcome, m.write)
		require.Contains(e, p.sequenced(), k)
		replay := e.sendSequenced(k, m.request)
		require.Equal(e, "true", replay.header.Get("Idempotent-Replayed"), "%v: %s", m.write, replay.body)
		require.Less(e, replay.status, http.StatusMultipleChoices, "%v: %s", m.write, replay.body)
		m.repeatThrough(e.client, k)
	}
	e.requireWriteMethodsRanOnce()
}

// testSharedTickets makes every kind of write in each SDK, and repeats it in all the others.
func testSharedTickets(t *testing.T, c *cluster, drivers []*driver) {
	var repeaters []*client
	for _, d := range drivers {
		repeaters = append(repeaters, connect(t, d, c))
	}
	for _, d := range drivers {
		e := newEnv(t, c, d)
		writer, p := e.proxied()
		for _, m := range e.writeMethods() {
			k := p.unresolved(writer, hideOutcome, m.write)
			for _, repeater := range repeaters {
				m.repeatThrough(repeater, k)
			}
		}
		e.requireWriteMethodsRanOnce()
	}
}

func testTicketAfterLaterWrites(e *env) {
	const later = 100
	c, p := e.proxied()
	k := p.unresolved(c, hideOutcome, e.addOne())
	requireConsecutive(e.T, c.increments(e.key("counter"), later, 4), 2, later)

	// No response after an unresolved write can be acknowledged, so the client must stop adding more.
	for _, sent := range p.sequenced() {
		if sent.clientID == k.clientID {
			sequence, err := strconv.Atoi(sent.sequence)
			require.NoError(e, err)
			require.Less(e, sequence, later)
		}
	}

	otherProcess := connect(e.T, startDriver(e.T, e.driver.sdk, e.cluster.caFile()), e.cluster)
	for _, repeater := range []*client{c, otherProcess, c} {
		repeater.repeat(e.addOne(), k).returns("1")
	}
	require.Equal(e, strconv.Itoa(1+later), e.counter())
}

func testTicketOfUnsentWrite(e *env) {
	c, p := e.proxied()
	k := p.unresolved(c, hideRequest, e.addOne())
	c.perform(e.addOne()).returns("1")

	// Another copy of the write may be in flight, so a repeat that reaches no node proves nothing.
	unreachable := e.connect(object{"endpoints": e.downEndpoint()})
	got := unsent(e, func() *call { return unreachable.perform(e.addOne(), withKey(k.String()), timingOut) })
	require.Equal(e, []string{"refused", k.String()}, []string{got.Outcome, got.IdempotencyKey})

	for range 2 {
		e.repeat(e.addOne(), k).returns("2")
	}
	require.Equal(e, "2", e.counter())
}

func testTicketOfDeniedWrite(e *env) {
	user := strings.ToLower(e.unique)
	e.cluster.kvclient(e.T, "user", "set", user, "reader")
	token := e.cluster.kvclient(e.T, "token", "create", user)
	e.cluster.catchUp(e.T)
	c := e.connect(object{"token": token})
	denied := withoutSlowAttempt(e, func() *call { return c.perform(e.addOne()) }).
		failsWith(failure{Code: "NOT_ALLOWED", Outcome: "refused", Status: http.StatusForbidden})

	e.cluster.kvclient(e.T, "user", "set", user, "app")
	e.cluster.catchUp(e.T)
	for range 2 {
		c.repeat(e.addOne(), parseTicket(e.T, denied.IdempotencyKey)).returns("1")
	}
}

// A tombstone records that a command ran, but not whether its condition held.
func testAppliedTicketAfterExpiry(e *env) {
	absent := e.key("absent")
	failing := object{"op": "txn", "compare": []object{{"key": absent, "exists": true}}}
	writes := []struct {
		write   object
		outcome string
	}{
		{e.addOne(), "applied"},
		{e.counting().with(object{"op": "txn"}), "applied"},
		{e.counting().with(failing), "unknown"},
		{object{"op": "compare_and_swap", "key": absent, "expected": "old", "value": "new"}, "unknown"},
		{object{"op": "refresh", "key": absent}.with(ttlOf(time.Hour)), "unknown"},
	}
	c, p := e.proxied()
	var tickets []ticket
	for _, w := range writes {
		tickets = append(tickets, p.unresolved(c, hideOutcome, w.write))
	}
	e.cluster.expire(e.T, tickets[0].clientID)
	for i, w := range writes {
		c.repeatFails(w.write, tickets[i], failure{Code: "CLIENT_EXPIRED", Outcome: w.outcome})
	}
	require.Equal(e, "2", e.counter())
}

// A repeat that fell back to a key would turn a declined debit into a payment.
func testUnappliedTicketAfterExpiry(e *env) {
	debit := e.addOne().with(object{"by": "-5", "min": "0"})
	c, p := e.proxied()
	declined := p.unresolved(c, hideOutcome, debit)
	neverSent := p.unresolved(c, hideRequest, debit)
	e.put(e.key("counter"), "100").succeeds()
	c.repeatFails(debit, declined, failure{Code: "BELOW_MIN", Outcome: "not_applied"})

	e.cluster.expire(e.T, declined.clientID)
	for _, k := range []ticket{declined, neverSent} {
		c.repeatFails(debit, k, failure{Code: "CLIENT_EXPIRED", Outcome: "not_applied"})
	}
	require.Equal(e, "100", e.counter())
	require.Empty(e, p.keyed())
}

// A damaged ticket must not run as a new key, which would apply the write again.
func testDamagedTicket(e *env) {
	text := e.unresolved(hideOutcome, e.addOne()).String()
	damaged := []string{
		ticketPrefix, text[:len(ticketPrefix)+20], text[:64], text[:len(text)-1], text[:strings.LastIndex(text, ".")],
		text + "0", `"` + text + `"`, "retry-" + text,
	}
	for _, mangledDot := range []string{"", "?", ".", "\ufffd", "Â·", `\u00b7`, `\xc2\xb7`, "%C2%B7", "&#183;"} {
		damaged = append(damaged, strings.Replace(text, "·", mangledDot, 1))
	}
	c, p := e.proxied()
	for _, key := range damaged {
		got := c.perform(e.addOne(), withKey(key)).failsWith(failure{Code: "INVALID_ARGUMENT", Outcome: "unknown"})
		require.Contains(e, got.Message, "unchanged")
	}
	require.Empty(e, p.received(anyRoute))

	c.perform(e.addOne(), withKey(" "+text+"\r\n")).returns("1")
	require.Empty(e, p.received(registerRoute), "a repeat needs no registration of its own")
	require.Equal(e, "1", e.counter())
}

func testTicketWithAnotherCommand(e *env) {
	k := e.unresolved(hideOutcome, e.addOne())
	e.repeatFails(e.addOne().with(object{"by": "2"}), k, failure{Code: "SEQUENCE_REUSED", Outcome: "unknown"})

	forged := k
	forged.secret = strings.Repeat("0", len(k.secret))
	e.repeatFails(e.addOne(), forged, failure{Code: "WRONG_SECRET", Outcome: "unknown"})

	e.repeat(e.addOne(), k).returns("1")
	require.Equal(e, "1", e.counter())
}

func testTicketInRawHeader(e *env) {
	text := e.unresolved(hideOutcome, e.addOne()).String()
	latin1 := strings.Replace(text, "·", "\xb7", 1)
	for _, value := range []string{text, `"` + text + `"`, latin1} {
		header := http.Header{"Authorization": {"Bearer " + e.cluster.tokens["app"]}, "Idempotency-Key": {value}}
		uri := incrementRoute + url.PathEscape(e.key("counter"))
		response, err := e.cluster.exchange(httpRequest{http.MethodPost, uri, header, nil})
		require.NoError(e, err)
		require.Equal(e, http.StatusBadRequest, response.status, "%s", response.body)
	}
	require.Equal(e, "1", e.counter())
}

// Python attaches such a ticket if a call is interrupted after its write has succeeded.
func testAcknowledgedTicket(e *env) {
	k := e.unresolved(hideOutcome, e.addOne())
	k.firstOutstanding = "2"
	c, p := e.proxied()
	c.repeatFails(e.addOne(), k, failure{Code: "ANSWER_GONE", Outcome: "applied"})
	require.Empty(e, p.received(anyRoute))
}

// testTicketInReleasedSDKs checks that the SDKs of 0.11.0 do not run a ticket as a new key.
func testTicketInReleasedSDKs(t *testing.T, c *cluster, current *driver, released []*driver) {
	e := newEnv(t, c, current)
	k := e.unresolved(hideOutcome, e.addOne())
	for _, d := range released {
		got := connect(t, d, c).repeat(e.addOne(), k).fails()
		require.True(t, got.Kind == "argument" || got.Code == "INVALID_ARGUMENT", "%s: %+v", d.name, got)
	}
	require.Equal(t, "1", e.counter())
}

// sequenced returns the values of the sequenced writes that the proxy has received.
func (p *proxy) sequenced() (sent []ticket) {
	for _, r := range p.received(anyRoute) {
		if r.parameter("sequence") != "" {
			sent = append(sent, ticketOf(r))
		}
	}
	return sent
}

// keyed returns the idempotency keys of the requests that the proxy has received.
func (p *proxy) keyed() (keys []string) {
	for _, r := range p.received(anyRoute) {
		if key := idempotencyKey(r); key != "" && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}
