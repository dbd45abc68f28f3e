// Package idempotent provides HTTP middleware that makes handlers safe to retry. It deduplicates
// requests across all instances of a service and stores their responses in kvonce. A request is
// identified by its Idempotency-Key header, and a webhook by the ID that its provider assigned.
package idempotent

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"time"
	"weak"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/gincontext"
	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/internal/wire/requestkey"
)

// Middleware implements the Idempotency-Key header (draft-ietf-httpapi-idempotency-key-header):
//
//   - A retry gets the stored response, with an Idempotent-Replayed header and without cookies.
//   - A retry waits briefly for a running attempt, and then gets 409 with Retry-After; see Wait.
//   - A different request with the same key gets 422, as does a permanently rejected request.
//   - Responses with a status below 500 are stored, except 408, 425 and 429. For a webhook, the only
//     4xx status that is stored is 402; see KeyFunc.
//   - After a status in Refusals, or a call to [NothingDone], a retry runs the handler again.
//   - If the handler returns any other status, panics or crashes, the request becomes uncertain,
//     unless Rerunnable is set. Retries get 409 until an operator runs "kvclient inbox resolve".
//
// The middleware affects a handler in only two ways. First, the response is buffered until it has
// been stored, even if the handler flushes; of a body above 8 MiB, only the end is held back.
// Second, the handler keeps running when the client disconnects or the lease expires, so that a
// retry finds the response; see Grace. Outer handlers process a replayed response in the same way
// as the original. Responses are retained for 14 days by default; to change the retention,
// configure the consumer named by Service. Warnings go to the server's ErrorLog.
//
// A new request costs two writes in the cluster, and a replay costs one. Unless KeyFunc is set,
// each also costs one linearizable read. If a request passes through the middleware twice with the
// same Service, principal and key, the outer one deduplicates it.
//
// Create it with [New]. To configure routes differently, copy the Middleware. Do not change fields
// after calling Wrap.
type Middleware struct {
	// Client is the connection to the cluster. It is required.
	Client *client.Client
	// Service is the inbox consumer name that all instances of the service share. It is required.
	Service string
	// Principal returns the authenticated caller, such as a tenant or user. It is required. Each
	// principal has its own keys and responses. For a public endpoint or a webhook, return
	// [Anonymous].
	//
	// An empty principal results in 500. So does one that consists only of placeholders, such as
	// "<nil>" or "null:null". One such as "null:42" causes a single warning.
	Principal func(*http.Request) string
	// KeyFunc, if set, returns the key to use instead of the Idempotency-Key header, such as a
	// webhook's delivery ID. It must not modify body. If it returns an error, the caller gets 400
	// with the error text. A key such as "undefined" or "null" also results in 400. An empty key
	// counts as missing; see Required.
	//
	// Verify a webhook's signature in an outer handler. Otherwise a forged request can claim the
	// key.
	//
	// A request with such a key and the principal [Anonymous] counts as a webhook. Its provider
	// redelivers it after any error status, so a 4xx other than 402 is a failure like a 5xx. Respond
	// with 200 to an event that you ignore.
	//
	// A key from KeyFunc is scoped to Service and Principal but not to the path, so give each
	// webhook endpoint its own Service. Because providers read only the status, a duplicate never
	// gets 410. It gets an empty body instead, with the original status if the response was too
	// large to store, or with 200 if the response has expired. A different request with the same
	// key gets 422 and is kept as a dead letter.
	KeyFunc func(r *http.Request, body []byte) (string, error)
	// FingerprintFunc, if set, returns the data that a request and its retries must have in common.
	// The data may have any length. Return nil to treat all requests with the same key as
	// duplicates. The function must not modify body, and an error results in 400. By default, the
	// fingerprint covers the method, path, query, content and the headers listed in Deciding. If
	// you change the fingerprint, retries of earlier requests get 422.
	FingerprintFunc func(r *http.Request, body []byte) ([]byte, error)
	// Required lists the HTTP methods that require a key; nil means POST and PATCH. The key is
	// ignored for GET, HEAD, OPTIONS and TRACE, and is optional for other methods.
	Required []string
	// Deciding lists application headers that affect what a request does, such as Account. Like
	// If-Match and other standard headers, they must be equal in a request and its retries.
	Deciding []string
	// Rerunnable lets a retry run the handler again after a failure. Set it only if every side
	// effect is idempotent, or is deduplicated by a downstream system using the result of [Key].
	Rerunnable bool
	// Lease is how long a crashed instance blocks retries of its request. The default is 10 s. It
	// grows while the cluster responds slowly; see [client.WithLease].
	Lease time.Duration
	// Wait is how long a retry waits for a running attempt before it gets 409, which most HTTP
	// clients do not retry. The default is 2 s, and a negative value turns waiting off. For
	// webhooks, keep it below the provider's timeout.
	Wait time.Duration
	// Grace is how long a handler may continue to stream after its caller has disconnected. Its
	// context is then cancelled, as it is when another attempt takes over. A handler that runs for
	// longer than Grace is logged. The default is 1 minute. A write that is blocked for that long
	// can be interrupted only if every outer ResponseWriter has an Unwrap method.
	Grace time.Duration
	// Refusals lists statuses that the wrapped handler returns only before any side effect, such as
	// 401 and 403 from an authentication or CSRF check, or 429 from a rate limiter. They have the
	// effect of [NothingDone]. Do not list a status that the handler passes on from a later call.
	Refusals []int
	// MaxRequest is the maximum body size of a request that has a key (default 8 MiB). Larger
	// requests get 413.
	MaxRequest int64
	// MaxResponse is the maximum size of a stored response body (default 256 KiB). If a body is
	// larger, only its digest is stored, and retries get 410. The cluster setting
	// inbox_result_bytes must allow this size.
	MaxResponse int
	// ErrorWriter, if set, writes the middleware's own errors in place of RFC 9457 problem details.
	// Set it if callers expect another format: stripe-node, for example, takes a JSON body without
	// an "error" field for a success. It must send e.Status. Retry-After is already set.
	ErrorWriter func(w http.ResponseWriter, r *http.Request, e Problem)
}

// Anonymous is the principal of a public endpoint. All callers with this principal share their keys,
// so one who repeats another's key and request gets that caller's response.
const Anonymous = httponce.Anonymous

// New returns a middleware with the required fields. Set any others before calling Wrap.
func New(c *client.Client, service string, principal func(*http.Request) string) Middleware {
	return Middleware{Client: c, Service: service, Principal: principal}
}

// maxServiceBytes is the maximum length of a consumer name.
const maxServiceBytes = 1024

type contextKey struct{}

// attempt is the per-request state that the middleware stores in the handler's context.
type attempt struct {
	owner       *handler
	nothingDone atomic.Bool
	finished    atomic.Bool
}

// Key returns the idempotency key to send to downstream systems. It is unique to the request and
// the same in every attempt. It is empty if the request has no key.
func Key(ctx context.Context) string { return httponce.DownstreamKey(ctx) }

// NothingDone declares that the handler has had no side effects that are unsafe to repeat, as when
// it returns 503 because a database is unreachable. The response is not stored, whatever its
// status, and a retry runs the handler again. For a request without a key the call has no effect.
func NothingDone(ctx context.Context) {
	if a, ok := gincontext.Value(ctx, contextKey{}).(*attempt); ok {
		a.nothingDone.Store(true)
	}
}

// Wrap adds deduplication to next. It panics if Client, Service or Principal is not set, or if
// Service exceeds 1,024 bytes.
//
// Put authentication, rate limits and panic recovery outside Wrap. Set a context deadline inside,
// because next does not see an outer one. Keep [http.TimeoutHandler] outside, because the attempt
// ends when next returns. Whatever turns errors into responses must be inside, so use package kvgin
// or the Echo adapter in examples/routers, and not a generic one such as echo.WrapMiddleware.
func (m Middleware) Wrap(next http.Handler) http.Handler {
	if m.Client == nil || m.Service == "" || m.Principal == nil {
		panic("idempotent: Middleware requires Client, Service and Principal")
	}
	if len(m.Service) > maxServiceBytes {
		panic("idempotent: Middleware.Service exceeds 1,024 bytes")
	}
	m.setDefaults()
	// The message keys contain the principal, which may be a credential.
	options := []client.ConsumerOption{client.WithLease(m.Lease), client.WithExtension(), client.WithPrivateKeys()}
	if !m.Rerunnable {
		options = append(options, client.WithExternal(0))
	}
	h := &handler{Middleware: m, next: next, consumer: m.Client.Consumer(m.Service, options...)}
	h.options = httponce.Options{Store: weak.Make(m.Client), Service: m.Service, Principal: m.Principal,
		KeyFunc: m.KeyFunc, FingerprintFunc: m.FingerprintFunc, Required: m.Required, Deciding: m.Deciding,
		MaxRequest: m.MaxRequest, ErrorWriter: httponce.ErrorWriterOf(m.ErrorWriter), Package: "idempotent"}
	return http.HandlerFunc(h.serve)
}

func (m *Middleware) setDefaults() {
	if m.Lease == 0 {
		m.Lease = 10 * time.Second
	}
	if m.Wait == 0 {
		m.Wait = 2 * time.Second
	}
	if m.Grace == 0 {
		m.Grace = time.Minute
	}
	if m.MaxResponse == 0 {
		m.MaxResponse = 256 << 10
	}
}

// handler is the HTTP handler that Wrap returns.
type handler struct {
	Middleware
	next     http.Handler
	consumer *client.Consumer
	options  httponce.Options
}

func (h *handler) serve(w http.ResponseWriter, r *http.Request) {
	if httponce.IsSafe(r) {
		h.next.ServeHTTP(w, r)
		return
	}
	switch request, ok := h.options.Identify(w, r); {
	case !ok:
	case request.Key == "":
		request.PassOn(h.next)
	default:
		h.serveOnce(request)
	}
}

// serveOnce runs the handler, or replays the stored response if the request is a duplicate.
func (h *handler) serveOnce(r *httponce.Request) {
	claim := claim{h.Service, r.MessageKey()}
	if outer := claim.holder(r.HTTP.Context()); outer != nil {
		h.serveNested(r, outer)
		return
	}
	fingerprint, ok := r.Fingerprint()
	if !ok {
		return
	}
	message := client.Message{Key: claim.messageKey, Fingerprint: fingerprint}
	if h.KeyFunc != nil {
		message.Body = r.Body // stored in the dead letter if there is a conflict
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.HTTP.Context()))
	defer cancel()
	run := &run{handler: h, request: r, message: message, claim: claim, timeout: time.AfterFunc(clusterTimeout, cancel)}
	defer run.timeout.Stop()
	receipt, err := run.handle(ctx)
	run.finish(&receipt, err)
}

// finish sends the response to the caller.
func (r *run) finish(receipt *client.Receipt, err error) {
	switch {
	case r.response == nil && err != nil:
		r.writeError(err)
	case r.response == nil && receipt.ResultGone:
		r.request.ReplayGone(httponce.ResponseGone)
	case r.response == nil:
		r.request.Replay(receipt.Result)
	case r.panicked != nil:
		r.response.Send()
		panic(r.panicked)
	case err == nil || errors.Is(err, errNotStored) || r.response.Hijacked():
		r.response.Send()
	default:
		r.finishUnrecorded(err)
	}
}

// finishUnrecorded withholds a response that a retry might not get. If it has already begun, it is
// finished instead, because a truncated one can look complete.
func (r *run) finishUnrecorded(err error) {
	r.request.Warn("cannot store the response: %v", err)
	if r.result != nil && mayRecordLater(err) {
		go r.keepRecording()
	}
	if r.response.HeadSent() {
		if r.result == nil { // The handler was cancelled.
			panic(http.ErrAbortHandler)
		}
		r.response.Send()
		return
	}
	r.response.Drop()
	r.request.WriteProblem(problem.Details{Status: http.StatusGatewayTimeout, Code: string(httponce.CodeNotRecorded),
		Outcome: problem.Unknown, RetryAfter: 1, Detail: "the request was executed, but its response may not have been stored"})
}

// clusterTimeout is how long the cluster may take to admit a request. The same timeout applies
// separately to storing the response, where Consumer.Handle adds its own grace period.
const clusterTimeout = 10 * time.Second

// errNotStored means that the handler's response is not stored because the request did not
// complete. "kvclient inbox close-requests" takes this text, without a reason, for a refusal.
var errNotStored = errors.New(requestkey.NotStored)

// errCutShort means that the handler may have ended its response only because it was cancelled.
var errCutShort = errors.New("the response is incomplete, because the handler was cancelled")

// errAdmitTimeout means that the context was cancelled before the handler could start. The handler
// is not run, because there would be no way to know which side effects it had caused before it
// noticed the cancellation.
var errAdmitTimeout = errors.New("timed out waiting for the cluster to admit the request; retry later")

// run holds the state of one execution of the wrapped handler.
type run struct {
	*handler
	request  *httponce.Request
	message  client.Message     // identifies the request in the inbox
	response *httponce.Response // nil until the handler runs
	claim    claim
	panicked any
	grant    *client.Grant
	result   []byte // the response in its stored form, or nil if it is not to be stored
	// timeout cancels the context if the cluster is too slow. It is stopped while the handler runs.
	timeout *time.Timer
	// waitUntil ends the wait for another attempt. It is zero until one is found.
	waitUntil time.Time
}

// do runs the handler and returns the response to store.
func (r *run) do(ctx context.Context, w *client.Work) ([]byte, error) {
	if !r.timeout.Stop() {
		return nil, client.NotSent(errAdmitTimeout)
	}
	defer r.timeout.Reset(clusterTimeout)
	a := &attempt{owner: r.handler}
	defer a.finished.Store(true)
	ctx = context.WithValue(httponce.WithDownstreamKey(ctx, w.Grant.IdempotencyKey()), r.claim, a)
	r.grant, r.response = w.Grant, httponce.NewResponse(r.request.Writer)
	r.response.Stream(r.MaxResponse, r.watchWrite)
	r.response.OnLateStatus(r.checkLateStatus)
	interrupted := r.supervise(context.WithValue(ctx, contextKey{}, a), w.Grant, r.callHandler)
	status := r.response.Status()
	missing, declared := r.response.MissingBytes()
	switch {
	case interrupted && (!declared || missing > 0 || status >= http.StatusBadRequest) && !a.nothingDone.Load():
		return nil, errCutShort
	case a.nothingDone.Load() || (r.panicked == nil && r.acceptRefusal(status)):
		return nil, client.NotSent(errNotStored)
	case r.panicked != nil:
		return nil, r.notStored(fmt.Sprint("the handler panicked: ", r.panicked))
	case r.isFailure(status):
		return nil, r.notStored(fmt.Sprint("status ", status))
	case r.response.Silent() && r.writesErrorsLate():
		return nil, r.notStored("the handler wrote nothing, and its router may still write an error")
	case missing > 0:
		return nil, r.notStored("the body is shorter than its Content-Length")
	case r.KeyFunc != nil && (r.response.Hijacked() || r.response.Size() > r.MaxResponse):
		r.result = r.response.StatusOnly()
	default:
		r.result = r.response.Record(r.MaxResponse)
	}
	return r.result, nil
}

// isFailure reports whether the caller may retry after the status, and expect another result.
func (r *run) isFailure(status int) bool {
	if status >= http.StatusInternalServerError || slices.Contains(transientStatuses, status) {
		return true
	}
	// A provider redelivers a webhook after any error status, such as the 404 of an event that
	// has overtaken its order. A 402 stays final, because a retry could turn a declined payment
	// into a charge.
	return r.request.IsWebhook() && status >= http.StatusBadRequest && status != http.StatusPaymentRequired
}

// acceptRefusal reports whether the status means that the handler did nothing.
func (r *run) acceptRefusal(status int) bool {
	if slices.Contains(r.Refusals, status) {
		return true
	}
	if status == http.StatusTooManyRequests && !r.Rerunnable {
		r.request.WarnOnce("status 429 makes a request uncertain; if only a rate limiter returns it, list it in Refusals")
	}
	return false
}

// notStored logs and returns the error for a failed handler that may have had side effects.
func (r *run) notStored(reason string) error {
	err := fmt.Errorf("%w: %s", errNotStored, reason)
	r.request.Warn("%v", err)
	return err
}

func (r *run) callHandler(ctx context.Context) { r.panicked = r.request.Call(ctx, r.next, r.response) }

// transientStatuses ask for a retry, so they are never stored.
var transientStatuses = []int{http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests}
