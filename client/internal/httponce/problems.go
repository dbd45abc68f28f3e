package httponce

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/problem"
)

// Problem has the fields of each middleware's exported Problem.
type Problem = struct {
	Status                int
	Code, Outcome, Detail string
}

// ErrorWriterOf converts a middleware's option, which may be nil.
func ErrorWriterOf[P ~Problem](
	write func(http.ResponseWriter, *http.Request, P),
) func(http.ResponseWriter, *http.Request, Problem) {
	if write == nil {
		return nil
	}
	return func(w http.ResponseWriter, r *http.Request, p Problem) { write(w, r, P(p)) }
}

// Both kinds of middleware respond with these problems.
var (
	Unavailable = problem.Details{Status: http.StatusServiceUnavailable, RetryAfter: 1,
		Detail: "this attempt was not executed; retry later"}
	Reused = problem.Details{Status: http.StatusUnprocessableEntity, Code: "IDEMPOTENCY_KEY_REUSED",
		Detail: idempotencykey.Reused}
	Uncertain = problem.Details{Status: http.StatusConflict, RetryAfter: 60,
		Detail: "an earlier attempt may have taken effect; an operator must resolve the request"}
	// Dead does not have the status 409, because callers retry that. An operator can also reject a
	// request that was applied, so the outcome covers only this attempt.
	Dead = problem.Details{Status: http.StatusUnprocessableEntity, Outcome: problem.Refused,
		Detail: "the request was permanently rejected"}
	ResponseGone = gone(idempotencykey.ResponseGone)
	OutcomeGone  = problem.Details{Status: http.StatusGone, Code: "ANSWER_GONE", Outcome: problem.Unknown,
		Detail: "the request was received before, but its outcome is no longer known"}
)

// Internal returns the problem for a mistake in the service.
func Internal(detail string) problem.Details {
	return problem.Details{Status: http.StatusInternalServerError, Code: "INTERNAL", Detail: detail}
}

// WriteProblem writes one of the middleware's own errors.
func (r *Request) WriteProblem(p problem.Details) {
	if r.ErrorWriter == nil {
		problem.Write(r.Writer, p)
		return
	}
	problem.SetRetryAfter(r.Writer, p)
	r.ErrorWriter(r.Writer, r.HTTP,
		Problem{Status: p.Status, Code: p.Code, Outcome: cmp.Or(p.Outcome, problem.NotApplied), Detail: p.Detail})
}

// ownCode is an error code that only the middleware returns.
type ownCode string

const (
	// CodeNotRecorded means that the handler has run, but its response may not be stored.
	CodeNotRecorded   ownCode = "NOT_RECORDED"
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

// KeyName returns the term that error messages use for a request's key.
func (r *Request) KeyName() string {
	if r.KeyFunc != nil {
		return "ID"
	}
	return "Idempotency-Key"
}

func gone(detail string) problem.Details {
	return problem.Details{Status: http.StatusGone, Code: "ANSWER_GONE", Outcome: problem.Applied, Detail: detail}
}

// WriteRefused writes the error response for an attempt that had no effect.
func (r *Request) WriteRefused(p problem.Details) {
	p.Outcome = problem.Refused
	r.WriteProblem(p)
}

func bodyReadProblem(err error) problem.Details {
	var tooLarge *http.MaxBytesError
	if errors.As(err, &tooLarge) {
		return problem.Details{Status: http.StatusRequestEntityTooLarge, Code: "REQUEST_TOO_LARGE",
			Detail: fmt.Sprintf("request body exceeds the limit of %d bytes", tooLarge.Limit)}
	}
	return invalid("cannot read the body: %v", err)
}

func (r *Request) missingKeyProblem() problem.Details {
	detail := r.method + " requires an Idempotency-Key header so that retries are safe"
	if r.KeyFunc != nil {
		detail = "the request lacks the ID by which this service deduplicates it"
	}
	return problem.Details{Status: http.StatusBadRequest, Code: "IDEMPOTENCY_KEY_REQUIRED", Detail: detail}
}
