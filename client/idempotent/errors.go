package idempotent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/problem"
)

// Problem is an error that the middleware reports to a caller. See [Middleware.ErrorWriter].
type Problem struct {
	// Status is the HTTP status.
	Status int
	// Code identifies the error, such as "IN_PROGRESS" or "IDEMPOTENCY_KEY_REUSED".
	Code string
	// Outcome is "applied", "not_applied", "refused" or "unknown".
	Outcome string
	// Detail explains the error to a person.
	Detail string
}

// writeProblem writes one of the middleware's own errors.
func (h *handler) writeProblem(w http.ResponseWriter, r *http.Request, p problem.Details) {
	if h.ErrorWriter == nil {
		problem.Write(w, p)
		return
	}
	problem.SetRetryAfter(w, p)
	h.ErrorWriter(w, r, Problem{Status: p.Status, Code: p.Code, Outcome: cmp.Or(p.Outcome, problem.NotApplied), Detail: p.Detail})
}

// ownCode is an error code that only this middleware returns.
type ownCode string

const (
	codeNotRecorded   ownCode = "NOT_RECORDED"
	codeAnswerEncoded ownCode = "ANSWER_ENCODED"
	codeBodyConsumed  ownCode = "BODY_CONSUMED"
)

// storedGone is an error message that is stored in the cluster as part of a response, so its
// wording must not change.
const storedGone = "the request was done before, and its answer is no longer kept"

const bodyConsumed = "an outer handler consumed the request body; restore it, or run this middleware first"

func invalid(detail string, args ...any) problem.Details {
	return problem.Details{Status: http.StatusBadRequest, Code: "INVALID_ARGUMENT", Detail: fmt.Sprintf(detail, args...)}
}

// keyName returns the term that error messages use for a request's key.
func (h *handler) keyName() string {
	if h.KeyFunc != nil {
		return "ID"
	}
	return "Idempotency-Key"
}

func gone(detail string) problem.Details {
	return problem.Details{Status: http.StatusGone, Code: "ANSWER_GONE", Outcome: problem.Applied, Detail: detail}
}

// writeRefused writes the error response for a request that has a key but was not executed.
func (h *handler) writeRefused(w http.ResponseWriter, r *http.Request, p problem.Details) {
	p.Outcome = problem.Refused
	h.writeProblem(w, r, p)
}

func (h *handler) bodyReadProblem(err error) problem.Details {
	var tooLarge *http.MaxBytesError
	if errors.As(err, &tooLarge) {
		return problem.Details{Status: http.StatusRequestEntityTooLarge, Code: "REQUEST_TOO_LARGE",
			Detail: fmt.Sprintf("request body exceeds %d bytes, the limit with an %s", tooLarge.Limit, h.keyName())}
	}
	return invalid("cannot read the body: %v", err)
}

var unavailable = problem.Details{Status: http.StatusServiceUnavailable, RetryAfter: 1,
	Detail: "this attempt was not executed; retry later"}

// errorResponses maps errors to the response for a request whose handler did not run. The first
// match wins.
var errorResponses = []struct {
	err     error
	details problem.Details
}{
	{errOutcomeExpired, problem.Details{Status: http.StatusGone, Code: "ANSWER_GONE", Outcome: problem.Unknown,
		Detail: errOutcomeExpired.Error()}},
	{errAdmitTimeout, problem.Details{Status: http.StatusServiceUnavailable, Code: "NOT_READY", Detail: errAdmitTimeout.Error(), RetryAfter: 1}},
	{client.ErrInProgress, problem.Details{Status: http.StatusConflict, Detail: "the request is still in progress; retry later", RetryAfter: 1}},
	{client.ErrConflict, problem.Details{Status: http.StatusUnprocessableEntity, Code: "IDEMPOTENCY_KEY_REUSED",
		Detail: idempotencykey.Reused}},
	{client.ErrUncertain, problem.Details{Status: http.StatusConflict,
		Detail: "an earlier attempt may have taken effect; an operator must resolve the request", RetryAfter: 60}},
	{client.ErrDead, problem.Details{Status: http.StatusConflict,
		Detail: "the request was permanently rejected", Outcome: problem.NotApplied}},
	{client.ErrUnavailable, unavailable},
	{client.ErrKeyTooLong, problem.Details{Status: http.StatusRequestURITooLong, Detail: "the path is too long to record"}},
	// The middleware builds only valid messages, so this error means that its options are invalid.
	// A 4xx status would make the sender drop the request.
	{client.ErrInvalid, problem.Details{Status: http.StatusServiceUnavailable, RetryAfter: 60,
		Detail: "the service's idempotency middleware is misconfigured; retry later"}},
}

// writeError writes the error response for a request whose handler did not run.
func (r *run) writeError(err error) {
	p := unavailable
	if client.OutcomeOf(err) == client.Unknown {
		p.Status, p.Detail = http.StatusGatewayTimeout, "the outcome is unknown; retry with the same "+r.keyName()
	}
	for _, e := range errorResponses {
		if errors.Is(err, e.err) {
			p = e.details
			break
		}
	}
	var failure *client.Error
	if errors.As(err, &failure) && p.Code == "" {
		p.Code = string(failure.Code)
	}
	switch {
	case p.Status >= http.StatusInternalServerError: // The response does not explain the cause.
		r.warn("cannot admit the request: %v", err)
	case !errors.Is(err, client.ErrConflict):
	case r.KeyFunc != nil: // A webhook provider does not act on the error, so keep the dead letter for an operator.
		p.Code, p.Detail = string(failure.Code), failure.Message
	default:
		r.discardDeadLetter()
	}
	switch o := client.OutcomeOf(err); {
	case p.Outcome != "":
	case o == client.NotApplied:
		p.Outcome = problem.Refused
	default:
		p.Outcome = o.String()
	}
	r.writeProblem(r.writer, r.request, p)
}

// discardDeadLetter discards the dead letter of a request that reused another request's key. The
// caller receives the error, so no operator needs to see the dead letter.
func (r *run) discardDeadLetter() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.request.Context()), time.Second)
	defer cancel()
	// If this call fails, an operator can still discard the dead letter.
	_, _ = r.Client.Inbox().Discard(ctx, client.DeadLetter{Consumer: r.Service, Key: r.message.Key, Fingerprint: r.message.Fingerprint})
}
