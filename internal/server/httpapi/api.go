package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/accept"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// api serves the paths under /v1/.
type api struct {
	node   Node
	pools  *budget.Node
	errors *prometheus.CounterVec // by code
	// running is a context that is cancelled when the server shuts down.
	running context.Context
	stop    context.CancelFunc
}

func newAPI(n Node) *api {
	a := &api{node: n, pools: budget.Of(n), errors: newErrorCounter()}
	a.running, a.stop = context.WithCancel(context.Background())
	return a
}

// operation is a route: an HTTP method and a path pattern. In the pattern, {key} matches the rest
// of the path and {consumer} matches up to the next slash.
type operation struct {
	method, path string
	// parameters lists the allowed query parameters.
	parameters []string
	run        func(*api, http.ResponseWriter, *request) *problem.Details
}

var operations = slices.Concat([]operation{
	{http.MethodGet, "/v1/kv", []string{"prefix", "start", "end", "reverse", "limit", "keys_only", "consistency", "max_age"}, (*api).list},
	{http.MethodGet, "/v1/kv/{key}", []string{"consistency", "max_age"}, (*api).get},
	{http.MethodPut, "/v1/kv/{key}", sequenced("ttl", "prev", "ephemeral", "keep_ttl"), (*api).put},
	{http.MethodDelete, "/v1/kv/{key}", sequenced("prev"), (*api).remove},
	{http.MethodPost, "/v1/incr/{key}", sequenced("by", "min"), (*api).increment},
	{http.MethodPost, "/v1/refresh/{key}", sequenced("ttl"), (*api).refresh},
	{http.MethodPost, "/v1/txn", sequenced(), (*api).txn},
	{http.MethodGet, watchPath, watchParameters, (*api).watch},
	{http.MethodGet, "/v1/snapshot", []string{"consistency"}, (*api).snapshot},
	{http.MethodGet, "/v1/status", nil, (*api).status},
	{http.MethodGet, "/v1/cluster", nil, (*api).cluster},
	{http.MethodGet, "/v1/whoami", nil, (*api).whoAmI},
	{http.MethodGet, "/v1/clients", []string{"after", "limit"}, (*api).listClients},
	{http.MethodPost, "/v1/clients/expire", []string{"ids"}, (*api).expireClients},
	{http.MethodGet, "/v1/clients/show", []string{"id", "after_sequence", "after_key", "limit"}, (*api).showClient},
	{http.MethodGet, "/v1/locks", []string{"prefix", "after", "limit"}, (*api).listLocks},
	{http.MethodGet, "/v1/openapi.json", nil, (*api).describe},
}, clientOperations, inboxOperations)

// pathPermissions holds the permissions required for cluster-wide paths. For other paths, the
// required permissions depend on the keys and consumers that the request accesses.
var pathPermissions = map[string]access.Permission{
	"/v1/status": access.Monitor, "/v1/cluster": access.Monitor, "/v1/clients": access.Monitor,
	"/v1/snapshot": access.Operate,
}

// match reports whether path matches the operation's pattern, and returns the values of its
// placeholders.
func (o *operation) match(path string) (consumer, key string, ok bool) {
	fixed, placeholders, _ := strings.Cut(o.path, "{")
	rest, ok := strings.CutPrefix(path, fixed)
	switch placeholders {
	case "":
		return "", "", ok && rest == ""
	case "key}":
		return "", rest, ok
	case "consumer}":
		return rest, "", ok && !strings.Contains(rest, "/")
	}
	consumer, key, found := strings.Cut(rest, "/")
	return consumer, key, ok && found
}

// findOperation parses the request path and sets r.operation to the matching route.
func (r *request) findOperation() *problem.Details {
	var allow []string
	path := idempotencykey.SentPath(r.URL)
	for i := range operations {
		o := &operations[i]
		consumer, key, ok := o.match(path)
		if !ok {
			continue
		}
		if o.method == r.Method || (o.method == http.MethodGet && r.Method == http.MethodHead) {
			r.operation = o
			return r.readPath(consumer, key)
		}
		allow = append(allow, o.method)
		if o.method == http.MethodGet {
			allow = append(allow, http.MethodHead)
		}
	}
	if allow == nil {
		return reject(noSuchPath, "unknown path %s; see /v1/openapi.json for the available routes", path)
	}
	p := reject(methodNotAllowed, "method %s is not allowed for this path; use %s", r.Method, strings.Join(allow, ", "))
	p.Allow = strings.Join(allow, ", ")
	return p
}

// ServeHTTP implements http.Handler.
func (a *api) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-cache")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	in := &request{Request: r, asJSON: prefersJSON(r.Header), user: a.pools.UserOf(transport.CredentialsOf(r.Context()))}
	if p := a.serve(w, in); p != nil {
		a.errors.WithLabelValues(p.Code).Inc()
		in.fail(w, p)
	}
}

// fail writes an error response. If a retry of the request could still take effect, fail changes
// the outcome from "not_applied" to "refused", which describes only this attempt.
func (r *request) fail(w http.ResponseWriter, p *problem.Details) {
	if p.Outcome == problem.NotApplied && r.mayRunLater() {
		p.Outcome = problem.Refused
	}
	if p.Status == http.StatusUnauthorized {
		p.Detail = cmp.Or(authorizationMistake(r.Request), p.Detail)
	}
	p.Action = r.errorAction(p)
	problem.Write(w, *p)
}

// serve handles a request, or rejects it if its user has too many in flight.
func (a *api) serve(w http.ResponseWriter, r *request) *problem.Details {
	if idempotencykey.SentPath(r.URL) == watchPath {
		return a.serveStream(w, r)
	}
	r.user.Control = r.isControl()
	slots := a.pools.HTTPRequests.For(r.user)
	if !slots.Take(1) {
		return reject(kvoncev1.Code_BUSY, "too many HTTP requests in flight for this user (at most %d); retry later", budget.MaxHTTPRequests)
	}
	defer slots.Give(1)
	r.incoming.account, r.outgoing.account = a.pools.RequestBytes.For(r.user), a.pools.ResponseBytes.For(r.user)
	defer r.incoming.resize(0)
	defer r.outgoing.resize(0)
	return a.serveAdmitted(w, r)
}

func (a *api) serveAdmitted(w http.ResponseWriter, r *request) *problem.Details {
	if p := r.findOperation(); p != nil {
		return p
	}
	if permission, ok := pathPermissions[r.operation.path]; ok {
		if out := a.node.CheckPermission(r.Context(), permission, r.operation.path); out != nil {
			return problemOf(out)
		}
	}
	if p := r.readQuery(); p != nil {
		return p
	}
	if p := r.readHeader(); p != nil {
		return p
	}
	if p := r.readBody(w, a.node.MaxRequestBytes()); p != nil {
		return p
	}
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()
	r.Request = r.WithContext(ctx)
	return r.operation.run(a, chargedWriter{w, &r.outgoing}, r)
}

// serveStream serves a streaming response, which has no deadline and does not count as a request in
// flight.
func (a *api) serveStream(w http.ResponseWriter, r *request) *problem.Details {
	if p := r.findOperation(); p != nil {
		return p
	}
	if p := r.readQuery(); p != nil {
		return p
	}
	if r.ContentLength != 0 { // the server does not notice a disconnect while a request body is unread
		return badRequest("%s takes no request body; pass its parameters in the query", r.operation.path)
	}
	return r.operation.run(a, w, r)
}

// request is a parsed API request.
type request struct {
	*http.Request
	operation *operation
	consumer  []byte
	key       []byte
	query     url.Values
	body      []byte
	asJSON    bool
	user      budget.User
	// incoming and outgoing are the memory of the request's body and of its response.
	incoming, outgoing charge
	// invalid is the error for the first invalid query parameter.
	invalid *problem.Details
	// recorded is true if the response is stored for retries of the request. It is also true if the
	// request has been submitted to the inbox or the client registry, which then decides the
	// outcome.
	recorded bool
}

// mayRunLater reports whether a retry could still apply the request, even though this attempt did
// not apply it. All attempts with the same Idempotency-Key, message key or sequence number
// count as one request, whose outcome is final only once a response is recorded.
func (r *request) mayRunLater() bool {
	keyed := r.Header.Get("Idempotency-Key") != "" || strings.HasPrefix(r.URL.Path, "/v1/inbox/") || r.namesClient()
	return r.Method != http.MethodGet && r.Method != http.MethodHead && keyed && !r.recorded
}

// hasBody reports whether the request has a body other than {}, which some libraries send in place
// of an empty one.
func (r *request) hasBody() bool {
	body := bytes.TrimSpace(r.body)
	return len(body) > 0 && string(body) != "{}"
}

const rawBytes, jsonText = "application/octet-stream", "application/json"

// valueWithHeaders is a raw value whose metadata is in headers.
const valueWithHeaders = "application/vnd.kvonce.value"

func prefersJSON(h http.Header) bool {
	return accept.Type(h.Values("Accept"), rawBytes, jsonText) == jsonText
}

func prefersValueWithHeaders(h http.Header) bool {
	return accept.Type(h.Values("Accept"), rawBytes, jsonText, valueWithHeaders) == valueWithHeaders
}

func (r *request) readPath(consumer, key string) *problem.Details {
	consumer, consumerErr := url.PathUnescape(consumer)
	key, keyErr := url.PathUnescape(key)
	r.consumer, r.key = []byte(consumer), []byte(key)
	switch err := cmp.Or(consumerErr, keyErr); {
	case err != nil:
		return badRequest("invalid percent-encoding in the path: %v", err)
	case len(r.key) == 0 && strings.Contains(r.operation.path, "{key}"):
		return reject(kvoncev1.Code_KEY_EMPTY, "the key is empty; use %s", r.operation.path)
	case len(r.consumer) == 0 && strings.Contains(r.operation.path, "{consumer}"):
		return badRequest("the consumer name is empty; use %s", r.operation.path)
	}
	return nil
}

func (r *request) readQuery() *problem.Details {
	var err error
	if r.query, err = url.ParseQuery(r.URL.RawQuery); err != nil {
		return badRequest("invalid query string: %v", err)
	}
	for name, values := range r.query {
		if !slices.Contains(r.operation.parameters, name) {
			return unknownName("unknown query parameter %q; this route accepts %q", name, r.operation.parameters)
		}
		if len(values) > 1 {
			return badRequest("query parameter %q appears %d times; specify it once", name, len(values))
		}
	}
	return nil
}

// readHeader rejects a write whose headers request an encoding, a partial write or a precondition
// that this API does not support. Ignoring such a header would store something other than what the
// client intended.
func (r *request) readHeader() *problem.Details {
	if r.operation.method == http.MethodGet {
		return nil
	}
	if kind, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";"); strings.EqualFold(strings.TrimSpace(kind), "multipart/form-data") {
		return badRequest("Content-Type %s is not supported; send the file as the request body (curl -T, not -F)", kind)
	}
	for name, reason := range map[string]string{
		"Content-Range":    "partial writes are not supported; send the whole value", // RFC 9110, section 14.5
		"Content-Encoding": "the body is stored as sent, so it must not be encoded",
		"If-Match":         "preconditions apply only to /v1/kv/{key}; use comparisons in a transaction",
		"If-None-Match":    "preconditions apply only to /v1/kv/{key}; use comparisons in a transaction",
	} {
		value := r.Header.Get(name)
		if value == "" || strings.EqualFold(value, "identity") || (strings.HasPrefix(name, "If-") && r.operation.path == "/v1/kv/{key}") {
			continue
		}
		return badRequest("unsupported header %s (%s): %s", name, value, reason)
	}
	return nil
}

// readBody reads the body of a write request. If Content-Length exceeds the limit, it rejects the
// request without reading the body.
func (r *request) readBody(w http.ResponseWriter, limit uint64) *problem.Details {
	if r.operation.method == http.MethodGet {
		return nil
	}
	tooLarge := reject(kvoncev1.Code_REQUEST_TOO_LARGE, "request body exceeds %d bytes (setting max_request_bytes)", limit)
	tooLarge.Limit = limit
	if r.ContentLength > int64(limit) {
		return tooLarge
	}
	body, p := r.reserveBody(w, int64(limit))
	if p != nil {
		return p
	}
	var err error
	var over *http.MaxBytesError
	r.body, err = io.ReadAll(http.MaxBytesReader(w, body, int64(limit)))
	r.incoming.resize(min(r.incoming.size, int64(len(r.body))))
	switch {
	case errors.As(err, &over):
		return tooLarge
	case err != nil:
		return badRequest("cannot read the request body: %v", err)
	}
	return nil
}
