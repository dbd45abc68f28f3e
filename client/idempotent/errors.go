package idempotent

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/httponce"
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

// errorResponses maps errors to the response for a request whose handler did not run. The first
// match wins.
var errorResponses = []struct {
	err     error
	details problem.Details
}{
	{errOutcomeExpired, httponce.OutcomeGone},
	{errAdmitTimeout, problem.Details{Status: http.StatusServiceUnavailable, Code: "NOT_READY", Detail: errAdmitTimeout.Error(), RetryAfter: 1}},
	{client.ErrInProgress, problem.Details{Status: http.StatusConflict, Detail: "the request is still in progress; retry later", RetryAfter: 1}},
	{client.ErrConflict, httponce.Reused},
	{client.ErrUncertain, httponce.Uncertain},
	{client.ErrDead, httponce.Dead},
	{client.ErrUnavailable, httponce.Unavailable},
	{client.ErrKeyTooLong, problem.Details{Status: http.StatusRequestURITooLong, Detail: "the path is too long to record"}},
	// The middleware builds only valid messages, so this error means that its options are invalid.
	// A 4xx status would make the sender drop the request.
	{client.ErrInvalid, problem.Details{Status: http.StatusServiceUnavailable, RetryAfter: 60,
		Detail: "the service's idempotency middleware is misconfigured; retry later"}},
}

// writeError writes the error response for a request whose handler did not run.
func (r *run) writeError(err error) {
	p := httponce.Unavailable
	if client.OutcomeOf(err) == client.Unknown {
		p.Status, p.Detail = http.StatusGatewayTimeout, "the outcome is unknown; retry with the same "+r.request.KeyName()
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
		r.request.Warn("cannot admit the request: %v", err)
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
	r.request.WriteProblem(p)
}

// discardDeadLetter discards the dead letter of a request that reused another request's key. The
// caller receives the error, so no operator needs to see the dead letter.
func (r *run) discardDeadLetter() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.request.HTTP.Context()), time.Second)
	defer cancel()
	// If this call fails, an operator can still discard the dead letter.
	_, _ = r.Client.Inbox().Discard(ctx, client.DeadLetter{Consumer: r.Service, Key: r.message.Key, Fingerprint: r.message.Fingerprint})
}
