package httpapi

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func errorResponse(c kvoncev1.Code, o kvoncev1.Outcome) *kvoncev1.Response {
	return &kvoncev1.Response{Code: c, Outcome: o, Message: "why", Limit: 7}
}

func okResponse(ops ...*kvoncev1.OpResult) *kvoncev1.Response {
	return &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Index: 9,
		Result: &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{Revision: 3, Succeeded: true, Ops: ops}}}
}

// inboxResponse returns a successful response with the given inbox status.
func inboxResponse(s kvoncev1.InboxResult_Status, ops ...*kvoncev1.OpResult) *kvoncev1.Response {
	out := okResponse(ops...)
	out.GetCommand().Inbox = &kvoncev1.InboxResult{Status: s}
	return out
}

func readResponse(more bool, kvs ...*kvoncev1.KeyValue) *kvoncev1.Response {
	age := uint64(1500)
	return &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Index: 9,
		Result: &kvoncev1.Response_Read{Read: &kvoncev1.ReadResult{Revision: 3, Kvs: kvs, More: more, AgeMs: &age}}}
}

var (
	someKey = &kvoncev1.KeyValue{Key: []byte("k"), Value: []byte("v"), CreateRevision: 1, ModRevision: 3, Version: 2}
	newKey  = &kvoncev1.KeyValue{Key: []byte("k"), CreateRevision: 3, ModRevision: 3, Version: 1}

	notReady       = errorResponse(kvoncev1.Code_NOT_READY, kvoncev1.Outcome_REFUSED)
	timeout        = errorResponse(kvoncev1.Code_TIMEOUT, kvoncev1.Outcome_UNKNOWN)
	tooLong        = errorResponse(kvoncev1.Code_KEY_TOO_LONG, kvoncev1.Outcome_NOT_APPLIED)
	full           = errorResponse(kvoncev1.Code_KEY_SPACE_FULL, kvoncev1.Outcome_NOT_APPLIED)
	noNumber       = errorResponse(kvoncev1.Code_NOT_A_NUMBER, kvoncev1.Outcome_NOT_APPLIED)
	belowMin       = errorResponse(kvoncev1.Code_BELOW_MIN, kvoncev1.Outcome_NOT_APPLIED)
	unknownCommand = errorResponse(kvoncev1.Code_UNKNOWN_COMMAND, kvoncev1.Outcome_NOT_APPLIED)
	reused         = inboxResponse(kvoncev1.InboxResult_CONFLICT)
	gone           = inboxResponse(kvoncev1.InboxResult_DUPLICATE_RESULT_GONE)
	busy           = inboxResponse(kvoncev1.InboxResult_IN_PROGRESS)
	inboxFull      = errorResponse(kvoncev1.Code_INBOX_FULL, kvoncev1.Outcome_NOT_APPLIED)
	noKey          = errorResponse(kvoncev1.Code_NOT_FOUND, kvoncev1.Outcome_NOT_APPLIED)
	missing        = errorResponse(kvoncev1.Code_MESSAGE_NOT_FOUND, kvoncev1.Outcome_NOT_APPLIED)
)

const someTxn = `{"then":[{"get":{"key":"k"}}]}`

// exchangeCase is an HTTP request, the cluster's response to it, and the expected HTTP status. The
// headers field has one header per line.
type exchangeCase struct {
	operation, target, headers, body string
	response                         *kvoncev1.Response
	status                           int
}

// run sends the request to a node that returns e.response.
func (e exchangeCase) run() (*http.Request, *httptest.ResponseRecorder) {
	method, path, _ := strings.Cut(e.operation, " ")
	target := strings.TrimSuffix(strings.Replace(path, "{consumer}", "payments", 1), "{key}") + e.target
	r := httptest.NewRequest(method, target, strings.NewReader(e.body))
	for line := range strings.Lines(e.headers) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	newAPI(stubNode{response: e.response}).ServeHTTP(w, r)
	return r, w
}

// exchanges has a request for every response that the OpenAPI document lists.
var exchanges = slices.Concat([]exchangeCase{
	{"GET /v1/kv", "?prefix=a&limit=1", "", "", readResponse(true, someKey), 200},
	{"GET /v1/kv", "?keys_only&consistency=serializable&max_age=1s", "", "", readResponse(false), 200},
	{"GET /v1/kv", "?limit=-1", "", "", nil, 400},
	{"GET /v1/kv", "?max_age=1s", "", "", nil, 400},
	{"GET /v1/kv", "", "", "", notReady, 503},
	{"GET /v1/kv", "", "", "", timeout, 504},

	{"GET /v1/kv/{key}", "k", "", "", readResponse(false, someKey), 200},
	{"GET /v1/kv/{key}", "k", "Accept: application/json", "", readResponse(false, someKey), 200},
	{"GET /v1/kv/{key}", "k", `If-None-Match: "3"`, "", readResponse(false, someKey), 304},
	{"GET /v1/kv/{key}", "", "", "", nil, 400},
	{"GET /v1/kv/{key}", "k?stale", "", "", nil, 400},
	{"GET /v1/kv/{key}", "k", "", "", readResponse(false), 404},
	{"GET /v1/kv/{key}", "k", `If-Match: "2"`, "", readResponse(false, someKey), 412},
	{"GET /v1/kv/{key}", "k", "", "", errorResponse(kvoncev1.Code_TOO_OLD, kvoncev1.Outcome_REFUSED), 503},
	{"GET /v1/kv/{key}", "k", "", "", timeout, 504},

	{"PUT /v1/kv/{key}", "k", "Idempotency-Key: a", "v", gone, 410},
	{"PUT /v1/kv/{key}", "k", "Idempotency-Key: a", "v", reused, 422},
	{"PUT /v1/kv/{key}", "k?prev", "", "v", okResponse(&kvoncev1.OpResult{Previous: someKey}, &kvoncev1.OpResult{Kvs: []*kvoncev1.KeyValue{someKey}}), 200},
	{"PUT /v1/kv/{key}", "k?ttl=1h", "", "v", okResponse(&kvoncev1.OpResult{}, &kvoncev1.OpResult{Kvs: []*kvoncev1.KeyValue{newKey}}), 201},
	{"PUT /v1/kv/{key}", "k", "", "v", okResponse(&kvoncev1.OpResult{}, &kvoncev1.OpResult{Kvs: []*kvoncev1.KeyValue{someKey}}), 204},
	{"PUT /v1/kv/{key}", "k?ttl=-1s", "", "v", nil, 400},
	{"PUT /v1/kv/{key}", "k?keep_ttl", "", "v", noKey, 404},
	{"PUT /v1/kv/{key}", "k", "If-None-Match: *", "v", okResponse(), 412},
	{"PUT /v1/kv/{key}", "k", "", strings.Repeat("v", 1001), nil, 413},
	{"PUT /v1/kv/{key}", "k", "", "v", unknownCommand, 501},
	{"PUT /v1/kv/{key}", "k", "", "v", notReady, 503},
	{"PUT /v1/kv/{key}", "k", "", "v", timeout, 504},
	{"PUT /v1/kv/{key}", "k", "", "v", full, 507},

	{"DELETE /v1/kv/{key}", "k", "Idempotency-Key: a", "", gone, 410},
	{"DELETE /v1/kv/{key}", "k", "Idempotency-Key: a", "", reused, 422},
	{"DELETE /v1/kv/{key}", "k?prev=true", "", "", okResponse(&kvoncev1.OpResult{Previous: someKey}), 200},
	{"DELETE /v1/kv/{key}", "k", "", "", okResponse(&kvoncev1.OpResult{}), 204},
	{"DELETE /v1/kv/{key}", "k?prev=perhaps", "", "", nil, 400},
	{"DELETE /v1/kv/{key}", "k", `If-Match: "2"`, "", okResponse(), 412},
	{"DELETE /v1/kv/{key}", "k", "", "", tooLong, 413},
	{"DELETE /v1/kv/{key}", "k", "", "", unknownCommand, 501},
	{"DELETE /v1/kv/{key}", "k", "", "", notReady, 503},
	{"DELETE /v1/kv/{key}", "k", "", "", timeout, 504},

	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a", "", gone, 410},
	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a", "", reused, 422},
	{"POST /v1/incr/{key}", "k?by=-2", "Idempotency-Key: a", "", inboxResponse(kvoncev1.InboxResult_PROCESSED, &kvoncev1.OpResult{Number: -2}), 200},
	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a\nAccept: application/json", "", inboxResponse(kvoncev1.InboxResult_DUPLICATE, &kvoncev1.OpResult{Number: 1}), 200},
	{"POST /v1/incr/{key}", "k", "", "", nil, 400},
	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a", "", noNumber, 409},
	{"POST /v1/incr/{key}", "k?by=-2&min=0", "Idempotency-Key: a", "", belowMin, 409},
	{"POST /v1/incr/{key}", "k?min=none", "Idempotency-Key: a", "", nil, 400},
	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a", "", tooLong, 413},
	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a", "", unknownCommand, 501},
	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a", "", notReady, 503},
	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a", "", timeout, 504},
	{"POST /v1/incr/{key}", "k", "Idempotency-Key: a", "", full, 507},

	{"POST /v1/refresh/{key}", "k?ttl=1s", "Idempotency-Key: a", "", okResponse(&kvoncev1.OpResult{Number: 1}), 204},
	{"POST /v1/refresh/{key}", "k", "Idempotency-Key: a", "", nil, 400},
	{"POST /v1/refresh/{key}", "k?ttl=0s", "Idempotency-Key: a", "", nil, 400},
	{"POST /v1/refresh/{key}", "k?ttl=1s", "Idempotency-Key: a", "v", nil, 400},
	{"POST /v1/refresh/{key}", "k?ttl=1s", "Idempotency-Key: a", "", okResponse(&kvoncev1.OpResult{}), 404},
	{"POST /v1/refresh/{key}", "k?ttl=1s", "Idempotency-Key: a", "", tooLong, 413},
	{"POST /v1/refresh/{key}", "k?ttl=1s", "Idempotency-Key: a", "", unknownCommand, 501},
	{"POST /v1/refresh/{key}", "k?ttl=1s", "Idempotency-Key: a", "", notReady, 503},
	{"POST /v1/refresh/{key}", "k?ttl=1s", "Idempotency-Key: a", "", timeout, 504},

	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, noKey, 404},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, gone, 410},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, reused, 422},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, okResponse(&kvoncev1.OpResult{Previous: someKey}), 200},
	{"POST /v1/txn", "", "Idempotency-Key: a", `{"than":[]}`, nil, 400},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, noNumber, 409},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, tooLong, 413},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, unknownCommand, 501},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, notReady, 503},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, timeout, 504},
	{"POST /v1/txn", "", "Idempotency-Key: a", someTxn, full, 507},

	{"GET /v1/watch", "?prefix=a&list", "", "", nil, 200},
	{"GET /v1/watch", "?prefix=a&list&follow=false", "Last-Event-ID: c1-3", "", nil, 204},
	{"GET /v1/watch", "", "", "", nil, 400},
	{"GET /v1/watch", "?key=k&after=1&reset=false", "", "", errorResponse(kvoncev1.Code_HISTORY_GONE, kvoncev1.Outcome_REFUSED), 410},
	{"GET /v1/watch", "?key=k", "", "", tooLong, 413},
	{"GET /v1/watch", "?key=k", "", "", notReady, 503},
	{"GET /v1/watch", "?key=k", "", "", timeout, 504},

	{"GET /v1/snapshot", "", "", "", nil, 200},
	{"GET /v1/snapshot", "?consistency=none", "", "", nil, 400},
	{"GET /v1/snapshot", "", "", "", notReady, 503},

	{"GET /v1/status", "", "", "", nil, 200},
	{"GET /v1/status", "?verbose", "", "", nil, 400},
	{"GET /v1/cluster", "", "", "", nil, 200},
	{"GET /v1/cluster", "?node=n1", "", "", nil, 400},
	{"GET /v1/whoami", "", "", "", nil, 200},
	{"GET /v1/whoami", "?user=root", "", "", nil, 400},
	{"GET /v1/whoami", "", "", "", errorResponse(kvoncev1.Code_UNAUTHENTICATED, kvoncev1.Outcome_REFUSED), 401},
	{"GET /v1/clients", "?after=6&limit=1", "", "", nil, 200},
	{"GET /v1/clients", "?after=first", "", "", nil, 400},
	{"GET /v1/clients", "", "", "", notReady, 503},
	{"POST /v1/clients/expire", "?ids=7,8", "", "", okResponse(&kvoncev1.OpResult{Deleted: 2}, &kvoncev1.OpResult{}), 200},
	{"POST /v1/clients/expire", "?ids=", "", "", nil, 400},
	{"POST /v1/clients/expire", "?ids=7", "", `{"user":"anna"}`, nil, 400},
	{"POST /v1/clients/expire", "?ids=7", "", "", unknownCommand, 501},
	{"POST /v1/clients/expire", "?ids=7", "", "", notReady, 503},
	{"POST /v1/clients/expire", "?ids=7", "", "", timeout, 504},
	{"GET /v1/openapi.json", "", "", "", nil, 200},
	{"GET /v1/openapi.json", "?x=1", "", "", nil, 400},
}, inboxExchanges(), clientExchanges(), inspectionExchanges())

// withoutPermission returns two variants of each operation's first successful request: one from an
// unauthenticated caller, and one from a caller who lacks the permission.
func withoutPermission(all []exchangeCase) (list []exchangeCase) {
	seen := map[string]bool{"GET /v1/openapi.json": true, "GET /v1/whoami": true} // they need no permission
	for _, e := range all {
		if e.status >= http.StatusMultipleChoices || seen[e.operation] {
			continue
		}
		seen[e.operation] = true
		for status, code := range map[int]kvoncev1.Code{401: kvoncev1.Code_UNAUTHENTICATED, 403: kvoncev1.Code_NOT_ALLOWED} {
			e.response, e.status = errorResponse(code, kvoncev1.Outcome_REFUSED), status
			list = append(list, e)
		}
	}
	return list
}

func loadOpenAPI(t *testing.T) *openapi3.T {
	doc, err := openapi3.NewLoader().LoadFromData(openAPI)
	require.NoError(t, err)
	require.NoError(t, doc.Validate(t.Context()))
	return doc
}

// Every response from the handlers conforms to the OpenAPI document, and the handlers can produce
// every documented response.
func TestOpenAPIMatchesHandlers(t *testing.T) {
	t.Parallel()
	doc := loadOpenAPI(t)
	var produced []string
	for _, e := range slices.Concat(exchanges, withoutPermission(exchanges), withSequence(exchanges)) {
		method, path, _ := strings.Cut(e.operation, " ")
		r, w := e.run()
		require.Equal(t, e.status, w.Code, "%s %s: %s", method, r.URL, w.Body)
		produced = append(produced, fmt.Sprintf("%s %d", e.operation, w.Code))
		item := doc.Paths.Value(path)
		require.NotNil(t, item, path)
		require.NoError(t, openapi3filter.ValidateResponse(t.Context(), &openapi3filter.ResponseValidationInput{
			RequestValidationInput: &openapi3filter.RequestValidationInput{Request: r,
				Route: &routers.Route{Spec: doc, Path: path, PathItem: item, Method: method, Operation: item.GetOperation(method)}},
			Status: w.Code, Header: w.Header(), Body: io.NopCloser(bytes.NewReader(w.Body.Bytes())),
			Options: &openapi3filter.Options{IncludeResponseStatus: true},
		}), "%s %s", method, r.URL)
	}
	// A saturated API rejects any request; see TestHealthChecksRespondWhileAPIIsSaturated.
	produced = append(produced, "GET /v1/status 503", "GET /v1/cluster 503", "GET /v1/whoami 503", "GET /v1/openapi.json 503")
	slices.Sort(produced)
	require.Equal(t, documentedResponses(doc), slices.Compact(produced))
}

// apiPaths returns the paths under /v1/. The others are health checks, which respond in plain text.
func apiPaths(doc *openapi3.T) map[string]*openapi3.PathItem {
	paths := doc.Paths.Map()
	maps.DeleteFunc(paths, func(path string, _ *openapi3.PathItem) bool { return !strings.HasPrefix(path, "/v1/") })
	return paths
}

// documentedResponses lists the responses in the OpenAPI document as "METHOD PATH STATUS".
func documentedResponses(doc *openapi3.T) (list []string) {
	for path, item := range apiPaths(doc) {
		for method, o := range item.Operations() {
			for status := range o.Responses.Map() {
				list = append(list, method+" "+path+" "+status)
			}
		}
	}
	slices.Sort(list)
	return list
}

// The routes and their query parameters match the OpenAPI document.
func TestOpenAPIListsEveryRoute(t *testing.T) {
	doc := loadOpenAPI(t)
	n := 0
	for _, item := range apiPaths(doc) {
		n += len(item.Operations())
	}
	require.Len(t, operations, n)
	for _, o := range operations {
		item := doc.Paths.Value(o.path)
		require.NotNil(t, item, o.path)
		described := item.GetOperation(o.method)
		require.NotNil(t, described, o.path)
		var names []string
		for _, p := range described.Parameters {
			if p.Value.In == "query" {
				names = append(names, p.Value.Name)
			}
		}
		require.ElementsMatch(t, o.parameters, names, o.path)
	}
}

func TestMethodNotAllowedListsAllowedMethods(t *testing.T) {
	for target, allow := range map[string]string{"/v1/kv/k": "GET, HEAD, PUT, DELETE", "/v1/kv": "GET, HEAD", "/v1/txn": "POST"} {
		w := httptest.NewRecorder()
		newAPI(stubNode{}).ServeHTTP(w, httptest.NewRequest(http.MethodPatch, target, nil))
		require.Equal(t, http.StatusMethodNotAllowed, w.Code)
		require.Equal(t, allow, w.Header().Get("Allow"), target)
	}
	w := httptest.NewRecorder()
	newAPI(stubNode{}).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/v1/kvs", nil))
	require.Equal(t, http.StatusNotFound, w.Code)
}
