//go:build unix

package conformance

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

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
	"mounted twice":         testMountedTwice,
	"legacy keys":           testLegacyKeys,
	"custom key":            testCustomKey,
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

// order is a request to one of the services. Methods that change it return a copy.
type order struct {
	*testing.T
	cluster    *cluster
	downstream *downstream
	services   map[string]string

	service, method, path, body string
	header                      http.Header
	id                          string // the default key, and the name of the effect
}

// another returns an unrelated request for a variant of the middleware's options.
func (o order) another(variant string) *order {
	o.id, o.method, o.path, o.body = rand.Text(), http.MethodPost, "/"+variant+"/orders", `{"amount": 250}`
	o.header = http.Header{"Idempotency-Key": {o.id}, "X-Effect": {o.id}, "Content-Type": {"application/json"}}
	return &o
}

func (o order) with(header string, values ...string) *order {
	o.header = o.header.Clone()
	o.header[header] = values
	return &o
}

func (o order) withBody(body string) *order     { o.body = body; return &o }
func (o order) withPath(path string) *order     { o.path = path; return &o }
func (o order) withMethod(method string) *order { o.method = method; return &o }

func (o *order) request() httpRequest {
	return httpRequest{o.method, o.service + o.path, o.header, []byte(o.body)}
}

// everywhere calls f with the same request for each service.
func (o order) everywhere(f func(*order)) {
	for _, o.service = range o.services {
		f(&o)
	}
}

// responds checks the response of a request that runs the handler.
func (o *order) responds(status int, body string) httpResponse {
	o.Helper()
	response := sendUntilDone(o.T, o.request())
	require.Equal(o, fmt.Sprint(status, " ", body), fmt.Sprint(response.status, " ", string(response.body)))
	require.Empty(o, response.header.Get("Idempotent-Replayed"))
	return response
}

const doneBody = "done\xff"

func (o *order) succeeds() httpResponse {
	o.Helper()
	return o.responds(http.StatusCreated, doneBody)
}

// replays checks that every service replays a response, and returns these responses.
func (o *order) replays(status int, body string) (responses []httpResponse) {
	o.Helper()
	o.everywhere(func(o *order) {
		response := sendUntilDone(o.T, o.request())
		require.Equal(o, fmt.Sprint(status, " ", body), fmt.Sprint(response.status, " ", string(response.body)), o.describe())
		require.Equal(o, "true", response.header.Get("Idempotent-Replayed"), o.describe())
		responses = append(responses, response)
	})
	return responses
}

func (o *order) describe() string {
	for name, service := range o.services {
		if service == o.service {
			return fmt.Sprintf("%s: %s %s %q", name, o.method, o.path, o.body[:min(len(o.body), 200)])
		}
	}
	return ""
}

// rejected checks that every service responds with a problem, given as "STATUS CODE OUTCOME".
func (o *order) rejected(want string) (responses []httpResponse) {
	o.Helper()
	o.everywhere(func(o *order) {
		response := sendUntilDone(o.T, o.request())
		require.Equal(o, want, problemOf(o.T, response), o.describe())
		responses = append(responses, response)
	})
	return responses
}

func problemOf(t *testing.T, r httpResponse) string {
	t.Helper()
	var p struct {
		Status                       int
		Title, Detail, Code, Outcome string
	}
	require.Equal(t, "application/problem+json", r.header.Get("Content-Type"), "%d %s", r.status, r.body)
	require.NoError(t, json.Unmarshal(r.body, &p))
	require.Equal(t, r.status, p.Status)
	require.NotEmpty(t, p.Title)
	require.NotEmpty(t, p.Detail)
	return fmt.Sprint(p.Status, " ", p.Code, " ", p.Outcome)
}

// inProgress checks that every service reports that the handler is still running.
func (o *order) inProgress() {
	o.Helper()
	o.everywhere(func(o *order) {
		eventually(o.T, "the cluster responds", func() bool {
			response, err := sendTo(o.Context(), o.request())
			require.NoError(o, err)
			require.Equal(o, "1", response.header.Get("Retry-After"))
			return response.status < http.StatusInternalServerError &&
				problemOf(o.T, response) == "409 IN_PROGRESS refused"
		})
	})
}

func (o *order) ran(times int) {
	o.Helper()
	require.Len(o, o.downstream.received(o.id), times)
}

const (
	keyReused    = "422 IDEMPOTENCY_KEY_REUSED refused"
	keyRequired  = "400 IDEMPOTENCY_KEY_REQUIRED not_applied"
	invalidInput = "400 INVALID_ARGUMENT not_applied"
	responseGone = "410 ANSWER_GONE applied"
)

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

func testConcurrentRequests(o *order) {
	release := o.downstream.hold(o.id)
	var results []func() (httpResponse, error)
	for range 4 {
		o.everywhere(func(o *order) { results = append(results, sendInBackground(o.Context(), o.request())) })
	}
	o.downstream.await(o.T, o.id)
	o.inProgress()
	o.withBody("{}").rejected(keyReused)
	release()
	executed := 0
	for _, result := range results {
		response, err := result()
		require.NoError(o, err)
		if response.status == http.StatusCreated && response.header.Get("Idempotent-Replayed") == "" {
			executed++
		}
	}
	require.Equal(o, 1, executed)
	o.replays(http.StatusCreated, doneBody)
	o.ran(1)
	key := fmt.Sprintf("request 0:,4:POST,%d:%s,%d:%s,", len(o.path), o.path, len(o.id), o.id)
	require.Equal(o, "completed", o.cluster.message(o.T, middlewareConsumer, key).State)
	// The caller got the error, so the dead letter is discarded. That step has a short timeout.
	eventually(o.T, "the dead letter is discarded", func() bool {
		require.Equal(o, keyReused, problemOf(o.T, sendUntilDone(o.T, o.withBody("{}").request())))
		return o.deadLetters(key) == 0
	})
}

// Most HTTP clients do not retry a 409, so a retry waits for the running attempt.
func testWaitingRetries(o *order) {
	for _, variant := range []string{"waiting", "waiting-legacy", "waiting-custom"} {
		o := o.another(variant)
		o = o.withBody(fmt.Sprintf(`{"id": %q}`, o.id))
		o.retriesSucceedDuring(o)
		o.ran(1)
	}
	o = o.another("waiting")
	o.retriesSucceedDuring(o.with("X-Status", "401"))
	o.ran(2) // After the refusal, only one of the retries runs the handler.
}

// retriesSucceedDuring sends o once to every service while the handler of first is running.
func (o *order) retriesSucceedDuring(first *order) {
	release := o.downstream.hold(o.id)
	original := sendInBackground(o.Context(), first.request())
	o.downstream.await(o.T, o.id)
	var retries []func() (httpResponse, error)
	o.everywhere(func(o *order) { retries = append(retries, sendInBackground(o.Context(), o.request())) })
	time.Sleep(300 * time.Millisecond) // Nothing shows that a retry is waiting. A late one succeeds too.
	release()
	for _, retry := range retries {
		response, err := retry()
		require.NoError(o, err)
		require.Equal(o, "201 "+doneBody, fmt.Sprint(response.status, " ", string(response.body)))
	}
	_, err := original()
	require.NoError(o, err)
}

// A caller that took a new key without checking would be charged twice.
func testAmendedRequest(o *order) {
	o.succeeds()
	for _, response := range o.withBody(`{"amount": 300}`).rejected(keyReused) {
		assert.Contains(o, string(response.body), "may have been applied")
	}
}

// The caller disconnects before the handler parses the body, or while it streams its response.
func testDisconnect(o *order) {
	for action, want := range map[string]httpResponse{
		"parse":  {status: http.StatusCreated, body: []byte("amount=250")},
		"stream": {status: http.StatusOK, body: []byte("first,second")},
	} {
		o := o.another("default").with("X-Do", action)
		release := o.downstream.hold(o.id)
		ctx, disconnect := context.WithCancel(o.Context())
		abandoned := sendInBackground(ctx, o.request())
		o.downstream.await(o.T, o.id)
		disconnect()
		_, err := abandoned()
		require.ErrorIs(o, err, context.Canceled)
		o.inProgress() // gives the server time to notice
		release()
		o.replays(want.status, string(want.body))
		o.ran(1)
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

// failing returns a request for each way in which a handler can fail.
func failing(o *order, variant string) []*order {
	return []*order{o.another(variant).with("X-Status", "500"), o.another(variant).with("X-Do", "throw"),
		o.another(variant).with("X-Do", "throw midway"), o.another(variant).with("X-Do", "throw with status"),
		o.another(variant).with("X-Do", "commit fails")}
}

// fail sends a request that runs a failing handler. What the caller sees depends on the framework.
func (o *order) fail() {
	eventually(o.T, "the handler runs", func() bool {
		_, _ = sendTo(o.Context(), o.request())
		return len(o.downstream.received(o.id)) > 0
	})
}

func testHandlerFailures(o *order) {
	requests := append(failing(o, "default"), o.another("default").with("X-Status", "408"),
		o.another("strict").with("X-Status", "425"), o.another("strict").with("X-Status", "429"))
	for _, o := range requests {
		o.fail()
		for _, r := range o.with("X-Do").with("X-Status").rejected("409 UNCERTAIN unknown") {
			require.Equal(o, "60", r.header.Get("Retry-After"))
		}
		o.ran(1)
	}
}

func testRetryableFailures(o *order) {
	requests := append(failing(o, "rerunnable"), o.another("default").with("X-Do", "nothing done").with("X-Status", "502"),
		o.another("default").with("X-Do", "nothing done"), o.another("default").with("X-Status", "401"))
	for _, status := range []string{"408", "425", "429"} {
		request := o.another("default").with("X-Status", status)
		if status == "408" || o.service == o.services["express"] { // In Express, it may come from an uncaught error.
			request = request.with("X-Do", "nothing done")
		}
		requests = append(requests, request, o.another("rerunnable").with("X-Status", status))
	}
	for _, o := range requests {
		o.fail()
		retry := o.with("X-Do").with("X-Status")
		retry.service = o.services["go"]
		retry.succeeds()
		retry.replays(http.StatusCreated, doneBody)
		o.ran(2)
		effects := o.downstream.received(o.id)
		require.NotEmpty(o, effects[0].key)
		require.Equal(o, effects[0].key, effects[1].key, "all languages send the same key downstream")
	}
}

// The caller leaves a handler that never ends its response. Go and ASGI know whether a silent
// handler is still running, and keep its lease, so only Express has that case.
func testAbandonedHandlers(o *order) {
	actions := []string{"endless"}
	if o.service == o.services["express"] {
		actions = append(actions, "silent")
	}
	var checks []func()
	for _, action := range actions {
		once, rerunnable := o.another("impatient"), o.another("impatient-rerunnable")
		for _, o := range []*order{once, rerunnable} {
			_, disconnect := o.with("X-Do", action).startHandler()
			disconnect()
		}
		checks = append(checks, func() {
			once.rejected("409 UNCERTAIN unknown")
			once.ran(1)
			eventually(o.T, "a retry runs the handler again", func() bool {
				response, _ := sendTo(o.Context(), rerunnable.request()) // A stall can outlast the short grace.
				return string(response.body) == doneBody
			})
		})
	}
	for _, check := range checks {
		check()
	}
}

// startHandler sends the request until its handler has had its effect.
func (o *order) startHandler() (result func() (httpResponse, error), disconnect func()) {
	ctx, disconnect := context.WithCancel(o.Context())
	result = sync.OnceValues(func() (httpResponse, error) {
		for {
			response, err := sendTo(ctx, o.request())
			if err != nil || len(o.downstream.received(o.id)) > 0 {
				return response, err
			}
			time.Sleep(pollEvery)
		}
	})
	go func() { _, _ = result() }() // the caller gets the result from its own call
	o.downstream.await(o.T, o.id)
	return result, disconnect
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

// Unless NoOlderProcess is set, Go stores a response under a second key, to which the first refers.
func testLegacyKeys(o *order) {
	o = o.another("legacy")
	o.succeeds()
	o.replays(http.StatusCreated, doneBody)
	o.withBody("{}").rejected(keyReused)
	o.ran(1)

	retry := o.another("legacy")
	first := retry.with("X-Status", "429")
	first.service = o.services["go"]
	first.responds(http.StatusTooManyRequests, doneBody)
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

// freeze suspends every node for longer than briefLease.
func (c *cluster) freeze(t *testing.T, extra time.Duration) {
	for _, n := range c.members {
		assert.NoError(t, n.Pause(t.Context()))
	}
	time.Sleep(briefLease + extra)
	for _, n := range c.members {
		assert.NoError(t, n.Continue(t.Context()))
	}
}

// Each service loses a lease between the two effects of its handler.
func testClusterFrozen(t *testing.T, c *cluster, orders []*order) {
	for i, o := range orders {
		orders[i] = o.another("brief").with("X-Do", "commit")
		o.downstream.hold(orders[i].id)
		orders[i].startHandler()
	}
	c.freeze(t, 300*time.Millisecond)
	orders[0].downstream.releaseAll()
	for _, o := range orders {
		eventually(t, "the response is recorded: "+o.describe(), func() bool {
			return string(sendUntilDone(t, o.request()).body) == o.id
		})
		o.ran(1)
	}
}

// The cluster stops while one handler per service is running. Other requests arrive afterwards.
func testClusterDown(t *testing.T, c *cluster, running []*order) {
	var unrecorded, refused []func() (httpResponse, error)
	var late []*order
	for _, o := range running {
		o.downstream.hold(o.id)
		unrecorded = append(unrecorded, sendInBackground(t.Context(), o.request()))
		o.downstream.await(t, o.id)
		late = append(late, o.another("rerunnable"))
	}
	c.kill(t, c.members...)
	running[0].downstream.releaseAll()
	for _, o := range late {
		refused = append(refused, sendInBackground(t.Context(), o.request()))
		o.withMethod(http.MethodGet).with("X-Effect", "read").succeeds()
	}
	for i, o := range late {
		response, err := unrecorded[i]()
		require.NoError(t, err)
		require.Equal(t, "504 NOT_RECORDED unknown", problemOf(t, response), o.describe())
		require.Empty(t, response.header["X-Order"])

		response, err = refused[i]()
		require.NoError(t, err)
		// The outcome is unknown if the request was written to a connection that had just broken.
		require.Regexp(t, `^(503 \w+ refused|504 \w+ unknown)$`, problemOf(t, response), o.describe())
		require.Equal(t, "1", response.header.Get("Retry-After"))
		require.NotContains(t, string(response.body), "127.0.0.1")
		o.ran(0)
	}
	c.start(t, c.members...)
	for i, o := range late {
		o.succeeds()
		o.ran(1)
		eventually(t, "the response is recorded after the outage: "+o.describe(), func() bool {
			return string(sendUntilDone(t, running[i].request()).body) == doneBody
		})
		running[i].ran(1)
	}
}
