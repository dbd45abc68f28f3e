//go:build unix

package conformance

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// middlewareCases run against each language's service. Their retries go to all of the services, so
// they also show that the languages share keys, fingerprints and stored responses.
var middlewareCases = map[string]func(*order){
	"replay":                testReplay,
	"keys":                  testRequestKeys,
	"scope":                 testKeyScope,
	"encodings":             testRequestEncodings,
	"body parsers":          testBodyParsers,
	"concurrent duplicates": testConcurrentRequests,
	"waiting retries":       testWaitingRetries,
	"amended request":       testAmendedRequest,
	"disconnect":            testDisconnect,
	"oversized request":     testOversizedRequest,
	"oversized response":    testOversizedResponse,
	"content coding":        testContentCoding,
	"failures":              testHandlerFailures,
	"retryable failures":    testRetryableFailures,
	"abandoned handlers":    testAbandonedHandlers,
	"placeholder principal": testPlaceholderPrincipal,
	"empty principal":       testEmptyPrincipal,
	"rejected request":      testRejectedRequest,
	"mounted twice":         testMountedTwice,
	"legacy keys":           testLegacyKeys,
	"custom key":            testCustomKey,
	"rejected webhook":      testRejectedWebhook,
	"imported key":          testImportedWebhook,
	"custom fingerprint":    testCustomFingerprint,
	"error format":          testErrorFormat,
	"guide":                 testMiddlewareGuide,
}

func TestMiddleware(t *testing.T) {
	in := installed(t)
	machine.take(t)
	c, d := startCluster(t, currentVersion(t), clustertest.Steady()...), startDownstream(t)
	services := startServices(t, in, c, d)
	start := func(t *testing.T, service string) *order {
		return (&order{T: t, cluster: c, downstream: d, services: services, service: service}).another("default")
	}
	runConcurrently(t, services, func(t *testing.T, service string) {
		for name, test := range middlewareCases {
			t.Run(name, func(t *testing.T) { test(start(t, service)) })
		}
	})
	startAll := func(t *testing.T) (orders []*order) {
		for _, service := range services {
			orders = append(orders, start(t, service))
		}
		return orders
	}
	t.Run("cluster frozen", func(t *testing.T) { testClusterFrozen(t, c, startAll(t)) })
	t.Run("seeded", func(t *testing.T) { testSeededRun(start(t, "")) })
	t.Run("cluster down", func(t *testing.T) { testClusterDown(t, c, startAll(t)) })
}

func testReplay(o *order) {
	first := o.with("X-Request-Id", "first").succeeds()
	require.Contains(o, first.header.Get("Set-Cookie"), "session=secret")
	for _, r := range o.with("X-Request-Id", "retry").replays(http.StatusCreated, doneBody) {
		require.Equal(o, []string{"17", "18"}, r.header["X-Order"])
		require.Equal(o, first.header["Content-Type"], r.header["Content-Type"])
		require.Equal(o, []string{"retry"}, r.header["X-Request-Id"], "outer middleware runs again")
		require.Empty(o, r.header["Set-Cookie"])
		require.Empty(o, r.header["Idempotent-Without"])
	}
	o.ran(1)
	for status, body := range map[int]string{http.StatusPaymentRequired: doneBody, http.StatusNoContent: ""} {
		o := o.another("default").with("X-Status", strconv.Itoa(status))
		o.responds(status, body)
		o.replays(status, body)
		o.ran(1)
	}
	stream := o.another("default").with("X-Do", "stream")
	stream.responds(http.StatusOK, "first,second")
	stream.replays(http.StatusOK, "first,second")
	stream.ran(1)
}

func testRequestKeys(o *order) {
	const header = "Idempotency-Key"
	o.with(header).rejected(keyRequired)
	o.with(header).withMethod(http.MethodPatch).rejected(keyRequired)
	for _, values := range [][]string{{""}, {`""`}, {"a b"}, {"é"}, {"undefined"}, {"a", "b"}, {strings.Repeat("k", 256)}} {
		o.with(header, values...).rejected(invalidInput)
	}
	o.ran(0)
	o.succeeds()
	o.with(header, `"`+o.id+`"`).replays(http.StatusCreated, doneBody)
	escaped := o.with(header, `"`+o.id+` \"/%\\"`)
	escaped.succeeds()
	escaped.replays(http.StatusCreated, doneBody)
	for range 2 {
		o.withMethod(http.MethodGet).succeeds()
		o.withMethod(http.MethodPut).with(header).succeeds()
	}
	o.ran(6)
}

func testKeyScope(o *order) {
	requests := []*order{o, o.with("X-User", "alice"), o.with("X-User", "zoë"), o.withMethod(http.MethodPut),
		o.withPath("/default/a/b"), o.withPath("/default/a%2Fb"), o.withPath("/default/" + strings.Repeat("p", 5000))}
	for _, o := range requests {
		o.succeeds()
		o.replays(http.StatusCreated, doneBody)
	}
	o.with("X-User", strings.Repeat("u", 5000)).rejected("414 KEY_TOO_LONG refused")
	o.ran(len(requests))
}

func multipartForm(o *order, boundary, file string, fieldFirst bool) *order {
	parts := []string{
		"Content-Disposition: form-data; name=\"file\"; filename=\"a;é.txt\"\r\nContent-Type: text/plain\r\n\r\n" + file,
		"content-disposition: form-data; name=note\r\n\r\na b\r\n\r\nc",
	}
	if fieldFirst {
		parts[0], parts[1] = parts[1], parts[0]
	}
	delimiter := "--" + strings.Trim(boundary, `"`)
	body := delimiter + "\r\n" + strings.Join(parts, "\r\n"+delimiter+"\r\n") + "\r\n" + delimiter + "--\r\n"
	return o.with("Content-Type", "multipart/form-data; boundary="+boundary).withBody(body)
}

// encodings returns a request, an equivalent retry and a different request, for each comparison.
func encodings(o *order) map[string][3]*order {
	bodies := func(contentType, first, retry, different string) [3]*order {
		o := o.another("default").with("Content-Type", contentType)
		return [3]*order{o.withBody(first), o.withBody(retry), o.withBody(different)}
	}
	raw := func(body, different string) [3]*order { return bodies("application/json", body, body, different) }
	const form = "application/x-www-form-urlencoded"
	deep, long := strings.Repeat("[", 101)+strings.Repeat("]", 101), strings.Repeat(`é\n`, 20_000)
	upload, query, match := o.another("default"), o.another("default"), o.another("default")
	account, chunked := o.another("default"), o.another("default")
	return map[string][3]*order{
		"json": bodies("application/json", `{"b": [1.50, {"😀": 1, "ﬁ": "é/<\u2028\u001f\u007f"}], "a": null, "": true}`,
			"\ufeff"+`{"":true,"a":null,"b":[1.50,{"\ufb01":"\u00e9\/<\u2028\u001F\u007f","\ud83d\ude00":1}]}`+"\n",
			`{"b": [1.5, {"😀": 1, "ﬁ": "é/<\u2028\u001f\u007f"}], "a": null, "": true}`),
		"json numbers":   bodies("Application/Vnd.x+JSON; charset=utf-8", `[9007199254740993]`, ` [ 9007199254740993 ]`, `[9007199254740992]`),
		"json large":     bodies("application/json", `["`+long+`"]`, `[ "`+long+`" ]`, `["`+long+`."]`),
		"repeated name":  raw(`{"a":1,"a":2}`, `{"a":1, "a":2}`),
		"lone surrogate": raw(`["\ud800"]`, `[ "\ud800"]`),
		"not json":       raw(`[NaN]`, `[ NaN]`),
		"not utf-8":      raw("[\"\xff\"]", "[\"\xfe\"]"),
		"too deep":       raw(deep, " "+deep),
		"empty":          raw("", "{}"),
		"form":           bodies(form, "b=x+y&a=2&a=1&c&d=%ff*~", "a=2&&d=%FF%2A%7E&c=&a=1&b=x%20y", "b=x+y&a=1&a=2&c&d=%ff*~"),
		"invalid form":   bodies(form, "a=%zz&b=1", "a=%zz&b=1", "b=1&a=%zz"),
		"multipart": {multipartForm(upload, "one", "\xff", true), multipartForm(upload, `"t:wo"`, "\xff", false),
			multipartForm(upload, "one", "\xfe", true)},
		"url": {query.withPath("/default/%7ea:%c3%a9?b=x+y&a=&a=1"), query.withPath("/default/~a%3A%C3%A9?a&a=1&b=x%20y"),
			query.withPath("/default/~a:%C3%A9?a=1&a&b=x+y")},
		"precondition": {match.with("If-Match", `"1"`, `"2"`), match.with("If-Match", `"1", "2"`), match.with("If-Match", `"1"`)},
		"deciding header": {account.with("Account", "1"), account.with("Account", "1").with("X-Other", "1"),
			account.with("Account", "2")},
		"chunked": {chunked.with("Transfer-Encoding", "chunked"), chunked, chunked.with("Content-Type", "text/plain")},
	}
}

func testRequestEncodings(o *order) {
	for name, requests := range encodings(o) {
		o.Run(name, func(t *testing.T) {
			first, retry, different := requests[0], requests[1], requests[2]
			first.T, retry.T, different.T = t, t, t
			first.succeeds()
			retry.replays(http.StatusCreated, doneBody)
			different.rejected(keyReused)
			first.ran(1)
		})
	}
}

func (o *order) deadLetters(key string) int {
	var page struct {
		DeadLetters []object `json:"dead_letters"`
	}
	o.cluster.getJSON(o.T, "/v1/inbox/dead-letters/"+middlewareConsumer+"/"+url.PathEscape(key), &page)
	return len(page.DeadLetters)
}

func testBodyParsers(o *order) {
	for _, variant := range []string{"default", "parser-first"} {
		for contentType, body := range map[string]string{
			"application/json":                  `{"amount": 250, "tags": ["é", {"b": 1, "a": 2}]}`,
			"application/x-www-form-urlencoded": "amount=250&tag=%C3%A9&tag=b&metadata[note]=x+y",
		} {
			o := o.another(variant).with("X-Do", "parse").with("Content-Type", contentType).withBody(body)
			o.responds(http.StatusCreated, "amount=250")
			o.replays(http.StatusCreated, "amount=250")
			o.withBody(strings.Replace(body, "250", "999", 1)).rejected(keyReused)
			o.ran(1)
		}
		empty := o.another(variant).with("X-Do", "parse").with("Content-Type", "application/x-www-form-urlencoded")
		empty.with("Transfer-Encoding", "chunked").withBody("").responds(http.StatusCreated, "amount=")
		large := o.another(variant).with("X-Do", "parse")
		large.withBody(`{"a": "`+strings.Repeat("x", 90_000)+`", "amount": 1}`).responds(http.StatusCreated, "amount=1")
	}
}

func testAmendedRequest(o *order) {
	o.succeeds()
	for _, response := range o.withBody(`{"amount": 300}`).rejected(keyReused) {
		assert.Contains(o, string(response.body), "may have been applied")
	}
}

func testOversizedRequest(o *order) {
	o = o.with("Content-Type", "text/plain")
	oversized := o.withBody(strings.Repeat("x", maxRequestBytes+1))
	oversized.rejected("413 REQUEST_TOO_LARGE refused")
	oversized.with("Transfer-Encoding", "chunked").rejected("413 REQUEST_TOO_LARGE refused")
	o.ran(0)
	o.withBody(oversized.body[1:]).succeeds()
}

var largeBody = strings.Repeat("x", maxResponseBytes+1)

func testOversizedResponse(o *order) {
	o.with("X-Do", "large").responds(http.StatusCreated, largeBody)
	sum := sha256.Sum256([]byte(largeBody))
	for _, r := range o.rejected(responseGone) {
		require.Equal(o, "sha-256=:"+base64.StdEncoding.EncodeToString(sum[:])+":", r.header.Get("Repr-Digest"))
		require.Equal(o, "true", r.header.Get("Idempotent-Replayed"))
	}
	o.ran(1)
}

func testContentCoding(o *order) {
	first := sendUntilDone(o.T, o.with("X-Do", "gzip").request())
	o.with("Accept-Encoding", "br, GZIP;q=0.5").replays(http.StatusCreated, string(first.body))
	for _, r := range o.with("Accept-Encoding", "*, gzip; q=0").replays(http.StatusCreated, doneBody) {
		require.Empty(o, r.header.Get("Content-Encoding"))
	}
	o = o.another("default")
	first = sendUntilDone(o.T, o.with("X-Do", "br").request())
	o.rejected("406 ANSWER_ENCODED applied")
	o.with("Accept-Encoding", "*").replays(http.StatusCreated, string(first.body))
}

func testMountedTwice(o *order) {
	o = o.another("twice")
	o.with("X-Do", "nothing done").succeeds()
	o.with("X-Do", "parse").responds(http.StatusCreated, "amount=250")
	o.replays(http.StatusCreated, "amount=250")
	o.ran(2)
}

func testPlaceholderPrincipal(o *order) {
	response := sendUntilDone(o.T, o.with("X-User", "null:undefined").request())
	require.Equal(o, http.StatusInternalServerError, response.status)
	o.ran(0)
	o.with("X-User", "null:42").succeeds() // a user without a tenant
}

// Authentication that runs inside the middleware leaves every caller's principal empty.
func testEmptyPrincipal(o *order) {
	o.succeeds() // Without X-User, the caller is anonymous.
	require.Equal(o, "completed", o.cluster.message(o.T, middlewareConsumer, o.anonymousKey()).State)
	o.with("X-User", "").everywhere(func(o *order) {
		require.Equal(o, http.StatusInternalServerError, sendUntilDone(o.T, o.request()).status, o.describe())
	})
	o.ran(1)

	webhook := o.anotherEvent("custom")
	webhook.succeeds()
	webhook.with("X-User", "").everywhere(func(o *order) {
		require.Equal(o, http.StatusInternalServerError, sendUntilDone(o.T, o.request()).status, o.describe())
	})
	webhook.ran(1)
}

// Callers retry 409, which can never help a request that was permanently rejected.
// The rejection undoes nothing, so its outcome must not invite a new key.
func testRejectedRequest(o *order) {
	o = o.another("brief")
	o.with("X-Status", "500").fail()
	eventually(o.T, "the lease ends, and the leader accepts the verdict", func() bool {
		_, err := o.cluster.tryKvclient("inbox", "resolve", middlewareConsumer, o.anonymousKey(), "--dead", "--reason", "void")
		return err == nil
	})
	for _, r := range o.rejected("422 DEAD refused") {
		require.Empty(o, r.header.Get("Retry-After"))
	}
	o.ran(1)
}

// Go's middleware of 0.2.0 to 0.10.0 stored a response under a second key, to which the first refers.
func testLegacyKeys(o *order) {
	o = o.another("legacy")
	o.succeeds()
	o.replays(http.StatusCreated, doneBody)
	o.withBody("{}").rejected(keyReused)
	o.ran(1)

	retry := o.another("legacy")
	first := retry.with("X-Status", "401")
	first.service = o.services["go"]
	first.responds(http.StatusUnauthorized, doneBody)
	retry.withBody(" " + retry.body).succeeds()
	retry.replays(http.StatusCreated, doneBody)
	retry.ran(2)
}

func testCustomKey(o *order) {
	o = o.another("custom").with("Idempotency-Key", "not a valid key")
	o.withBody("{}").rejected(keyRequired)
	o.withBody("{").rejected(invalidInput)
	o.withBody(`{"id": "null"}`).rejected(invalidInput)
	o.withBody(`{"amount": "1"}`).withMethod(http.MethodPut).with("X-Do", "parse").responds(http.StatusCreated, "amount=1")
	withID := func(id string) *order { return o.withBody(fmt.Sprintf(`{"id": %q}`, id)) }
	requests := []*order{withID(o.id), withID(o.id).with("X-User", "zoë"), withID(o.id + "é,"), withID(strings.Repeat(o.id, 200))}
	for _, o := range requests {
		o.succeeds()
		o.replays(http.StatusCreated, doneBody)
	}
	require.Equal(o, "completed", o.cluster.message(o.T, middlewareConsumer, o.id).State)
	withID(o.id).withMethod(http.MethodPatch).rejected("422 CONFLICT refused")
	require.Equal(o, 1, o.deadLetters(o.id))
	withID(o.id+"large").with("X-Do", "large").responds(http.StatusCreated, largeBody)
	withID(o.id+"large").replays(http.StatusCreated, "")
	o.ran(len(requests) + 2)
}

// A webhook can overtake the order that it refers to, so its 4xx is a failure, unless it is 402.
func testRejectedWebhook(o *order) {
	for _, status := range []string{"400", "404", "409", "422"} {
		uncertain := o.anotherEvent("custom")
		uncertain.with("X-Status", status).fail()
		uncertain.rejected("409 UNCERTAIN unknown")
		uncertain.ran(1)
	}
	rerunnable := o.anotherEvent("custom-rerunnable").with("X-Status", "404")
	refused := o.anotherEvent("custom").with("X-Status", "401")
	for _, o := range []*order{rerunnable, refused} {
		o.fail()
		o.with("X-Status").succeeds()
		o.ran(2)
	}
	for status, o := range map[int]*order{
		http.StatusPaymentRequired: o.anotherEvent("custom-rerunnable"),
		http.StatusNotFound:        o.anotherEvent("custom-rerunnable").with("X-User", "alice"),
		http.StatusConflict:        o.another("rerunnable"),
	} {
		o.with("X-Status", strconv.Itoa(status)).responds(status, doneBody)
		o.replays(status, doneBody)
		o.ran(1)
	}
}

func testCustomFingerprint(o *order) {
	o = o.another("fingerprinted")
	o.withBody("{").rejected("400 INVALID_ARGUMENT refused")
	o.withBody(`{"type": "paid", "attempt": "1"}`).succeeds()
	o.withBody(`{"type": "paid", "attempt": "2"}`).replays(http.StatusCreated, doneBody)
	o.withBody(`{"type": "refunded"}`).rejected(keyReused)
	o.ran(1)
}

func testErrorFormat(o *order) {
	o = o.another("formatted")
	o.with("X-Do", "large").responds(http.StatusCreated, largeBody)
	uncertain := o.another("formatted").with("X-Status", "500")
	uncertain.fail()
	for want, o := range map[string]*order{
		keyRequired: o.with("Idempotency-Key"), keyReused: o.withBody("{}"), responseGone: o, "409 UNCERTAIN unknown": uncertain,
	} {
		o.everywhere(func(o *order) {
			response, fields := sendUntilDone(o.T, o.request()), strings.Fields(want)
			require.Equal(o, fields[0], strconv.Itoa(response.status))
			require.Equal(o, "application/json", response.header.Get("Content-Type"))
			require.Equal(o, response.status == http.StatusConflict, response.header.Get("Retry-After") != "")
			require.JSONEq(o, fmt.Sprintf(`{"error": {"status": %s, "code": %q, "outcome": %q}}`, fields[0], fields[1], fields[2]),
				string(response.body))
		})
	}
}

func testMiddlewareGuide(o *order) {
	if o.service == o.services["go"] {
		return // the guide has no Go example
	}
	o = o.withPath("/charges").withBody(fmt.Sprintf(`{"id": %q}`, o.id))
	want := fmt.Sprintf(`{"charged":%q}`, o.id)
	o.responds(http.StatusOK, want)
	express := o.services["express"]
	o.services = map[string]string{"guide": o.service}
	o.replays(http.StatusOK, want)
	o.ran(1)
	require.NotEmpty(o, o.downstream.received(o.id)[0].key)
	if o.service == express {
		for _, spelling := range []string{"/charges/", "/CHARGES"} {
			require.Equal(o, http.StatusNotFound, sendUntilDone(o.T, o.withPath(spelling).request()).status)
		}
		o.ran(1)
	}
}
