// Package sqlidempotent provides HTTP middleware that makes handlers safe to retry, with PostgreSQL,
// MySQL or SQLite and without a cluster. A request's key, the handler's changes and its response
// commit in one transaction.
//
// Only that transaction is covered. Writes through the pool and calls to other systems repeat after
// a rollback; use package sqloutbox or package idempotent for those.
package sqlidempotent

import (
	"cmp"
	"net/http"
	"time"
	"weak"

	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/client/internal/sqlrequest"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// Middleware implements the Idempotency-Key header (draft-ietf-httpapi-idempotency-key-header):
//
//   - The handler writes through [Join] or [Tx]. Its response reaches the caller only after the commit.
//   - Only a status below 400 commits, unless the handler calls [CommitRejection]. Any other status,
//     a panic, and a missing or incomplete response roll back, so that a retry runs the handler again.
//     A redirect with 301, 307 or 308 is stored only if the handler has used its transaction.
//   - A retry of a committed request gets the stored response, with an Idempotent-Replayed header
//     and without cookies. A different request with the same key gets 422.
//   - If the commit fails or its outcome is unknown, the caller gets 503 and should retry.
//   - A response above 1 MiB, including its header, rolls back with 500. Without a key, the limit is
//     8 MiB.
//
// Keys last for the inbox's retention, and requests start the deletion of expired ones. Warnings go
// to the server's ErrorLog. To configure routes differently, copy the Middleware.
type Middleware struct {
	// Inbox is required. It must be in the handler's database, with the same consumer name on all
	// instances of the service.
	Inbox *sqlinbox.Inbox
	// Principal returns the authenticated caller, such as a tenant or user. It is required. Each
	// principal has its own keys and responses. It is stored, so do not return a credential. For a
	// public endpoint, return [Anonymous]. An empty principal, or a placeholder such as "<nil>",
	// results in 500.
	Principal func(*http.Request) string
	// KeyFunc, if set, returns the key to use instead of the Idempotency-Key header, such as a
	// webhook's delivery ID. It must not modify body. An error results in 400, and an empty key counts
	// as missing. Verify a webhook's signature in an outer handler, and return [Anonymous] from
	// Principal.
	//
	// Such a key is not scoped to the path, so open an inbox with its own consumer name for each
	// provider. If a response is too large to store, the request still commits, and duplicates get
	// only its status.
	KeyFunc func(r *http.Request, body []byte) (string, error)
	// FingerprintFunc, if set, returns the data that a request and its retries must have in common,
	// or nil to treat all requests with one key as duplicates. It must not modify body, and an error
	// results in 400. The default covers the method, path, query, content and the headers in Deciding.
	FingerprintFunc func(r *http.Request, body []byte) ([]byte, error)
	// Required lists the methods that require a key; nil means POST and PATCH. Another write without
	// a key gets a transaction, but no deduplication. GET, HEAD, OPTIONS and TRACE get neither.
	Required []string
	// Deciding lists application headers that affect what a request does, such as Account. Like
	// If-Match and other standard headers, they must be equal in a request and its retries.
	Deciding []string
	// Skip, if set, selects requests that bypass this mounting, such as uploads and streams.
	Skip func(*http.Request) bool
	// Timeout is how long a handler may run. Its context is then cancelled, its transaction rolls
	// back, and the caller gets 503. The default is the inbox's handler timeout if it has one, and
	// otherwise 30 s. A disconnect has the same effect only if the request has no key.
	Timeout time.Duration
	// Wait is how long a request waits for an earlier attempt with its key, or for an unavailable
	// database, before it gets 503. It holds no connection meanwhile. The default is 5 s, and a
	// negative value turns waiting off. A full pool results in 503 after 15 s. So does a silent
	// database, except with lib/pq and in MySQL's commit or rollback, which wait for the driver.
	Wait time.Duration
	// MaxRunning limits the requests that have a transaction at once. Others wait as for a full pool.
	// By default, handlers can take all connections of a limited pool but one. Set it to leave more,
	// if the application holds connections of that pool for long. Mountings with the same pool and
	// value share the limit.
	MaxRunning int
	// MaxRequest is the maximum body size (default 8 MiB). Larger requests get 413.
	MaxRequest int64
	// ErrorWriter, if set, writes the middleware's own errors in place of RFC 9457 problem details.
	// It must send e.Status. Retry-After is already set.
	ErrorWriter func(w http.ResponseWriter, r *http.Request, e Problem)
}

// Anonymous is the principal of a public endpoint. All callers with this principal share their keys,
// so one who repeats another's key and request gets that caller's response.
const Anonymous = httponce.Anonymous

// Wrap runs next in a transaction, at most once for each request. It panics if Inbox or Principal is
// not set, or if Timeout, MaxRunning or MaxRequest is negative.
//
// Put authentication, rate limits and panic recovery outside Wrap. Whatever turns errors into
// responses must be inside, so in Gin, use package kvgin, and in Echo, do not use WrapMiddleware.
// Nested mountings on one *sql.DB share the outermost one's transaction, within that one's limits.
// Parallel subrequests take turns. If one's rollback or replay also undoes a parallel write of the
// outer handler, or of a subrequest without a key, the outer request fails.
func (m Middleware) Wrap(next http.Handler) http.Handler {
	if m.Inbox == nil || m.Principal == nil {
		panic("sqlidempotent: Middleware requires Inbox and Principal")
	}
	if m.Timeout < 0 || m.MaxRunning < 0 || m.MaxRequest < 0 {
		panic("sqlidempotent: Middleware.Timeout, MaxRunning and MaxRequest must not be negative")
	}
	store := sqlrequest.StoreOf(m.Inbox)
	m.Timeout, m.Wait = cmp.Or(m.Timeout, store.HandlerTimeout, 30*time.Second), cmp.Or(m.Wait, 5*time.Second)
	h := &handler{Middleware: m, next: next, store: store}
	h.options = httponce.Options{Store: weak.Make(m.Inbox), Service: store.Consumer, Principal: m.Principal,
		KeyFunc: m.KeyFunc, FingerprintFunc: m.FingerprintFunc, Required: m.Required, Deciding: m.Deciding,
		MaxRequest: m.MaxRequest, ErrorWriter: httponce.ErrorWriterOf(m.ErrorWriter), Package: "sqlidempotent"}
	return http.HandlerFunc(h.serve)
}

// handler is one mounting of the middleware.
type handler struct {
	Middleware
	next    http.Handler
	store   *sqlrequest.Store
	options httponce.Options
}

func (h *handler) serve(w http.ResponseWriter, r *http.Request) {
	if httponce.IsSafe(r) || (h.Skip != nil && h.Skip(r)) {
		h.next.ServeHTTP(w, r)
		return
	}
	request, ok := h.options.Identify(w, r)
	if !ok || !request.ReadBody() {
		return
	}
	run := &run{handler: h, request: request, enclosing: runOf(r.Context()), outer: h.outerRun(r.Context())}
	if request.Key != "" {
		run.message.Key = httponce.FitKey(request.MessageKey())
		if run.message.Fingerprint, ok = request.Fingerprint(); !ok {
			return
		}
	}
	if outer := run.coveringRun(); outer != nil {
		run.passOnWithin(outer)
		return
	}
	run.finish(run.apply())
}
