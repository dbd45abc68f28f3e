package sqlidempotent

import (
	"cmp"
	"errors"
	"net/http"
	"regexp"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/client/internal/sqlrequest"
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

const soRolledBack = ", so the transaction was rolled back; writes outside it may have been applied"

var (
	unfinished = httponce.Internal("the handler did not finish its response" + soRolledBack)
	notStored  = httponce.Internal("the response could not be stored" + soRolledBack)
	lostWrite  = httponce.Internal("one of the handler's rollbacks undid another write" + soRolledBack)
	tooLarge   = problem.Details{Status: http.StatusInternalServerError, Code: "ANSWER_TOO_LARGE",
		Detail: "the response is too large to store" + soRolledBack}
	timedOut = problem.Details{Status: http.StatusServiceUnavailable, Code: "UNAVAILABLE", RetryAfter: 1,
		Detail: "the handler exceeded its deadline" + soRolledBack}
	cancelled = problem.Details{Status: http.StatusServiceUnavailable, Code: "UNAVAILABLE", RetryAfter: 1,
		Detail: "the request was cancelled" + soRolledBack}
	inProgress = problem.Details{Status: http.StatusServiceUnavailable, Code: "IN_PROGRESS", RetryAfter: 1,
		Outcome: problem.Unknown, Detail: "the request is still in progress; retry later"}
	unconfirmed = problem.Details{Status: http.StatusServiceUnavailable, Code: "UNAVAILABLE", RetryAfter: 1,
		Outcome: problem.Unknown, Detail: "the commit was not confirmed, so the request may or may not have been applied"}
)

// rolledBack replaces the handler's response with a problem.
type rolledBack struct{ problem.Details }

func (e rolledBack) Error() string { return e.Detail }

// rollBack logs the cause, which the caller does not get.
func (r *run) rollBack(p problem.Details, cause string, args ...any) error {
	r.request.Warn("rolling back: "+cause, args...)
	return rolledBack{p}
}

func (r *run) writeError(err error) {
	if e, ok := errors.AsType[rolledBack](r.explain(err)); ok {
		r.request.WriteRefused(e.Details)
		return
	}
	p := r.problemOf(err)
	if p.Status >= http.StatusInternalServerError {
		r.request.Warn("responding with %d: %v", p.Status, err)
	}
	p.Outcome = cmp.Or(p.Outcome, problem.Refused)
	r.request.WriteProblem(p)
}

// deferredViolation matches the errors of PostgreSQL and SQLite. MySQL defers no constraint.
var deferredViolation = regexp.MustCompile(`^SQLSTATE 23|FOREIGN KEY constraint failed`)

// explain recognizes a handler that has left its transaction unable to store the response. Unlike an
// outage, that happens again in every retry.
func (r *run) explain(err error) error {
	failure, ok := errors.AsType[*consume.Error](err)
	if _, explained := errors.AsType[rolledBack](err); explained || !ok || r.response == nil {
		return err
	}
	if deferredViolation.MatchString(sqldb.ErrorText(err)) {
		return r.rollBack(notStored, "a deferred constraint was violated: %v; to get that error in the handler, "+
			"run SET CONSTRAINTS ALL IMMEDIATE on PostgreSQL", failure.Cause)
	}
	if failure.Outcome != consume.NotApplied {
		return err
	}
	switch failure.Code {
	case consume.CodeHandlerFailed:
		return r.rollBack(notStored, "%v; to commit after a failed statement, run it in a savepoint", err)
	case sqldb.CodeNotAllowed, consume.CodeInvalidOption:
		return r.rollBack(notStored, "%v; a handler that changes the role or search_path must restore it", err)
	}
	return err
}

func (r *run) problemOf(err error) (p problem.Details) {
	switch {
	case r.response != nil:
		if p = unconfirmed; r.message.Key != "" {
			p.Detail += "; retry with the same " + r.request.KeyName()
		}
	case errors.Is(err, sqlrequest.ErrRunning):
		p = inProgress
	case errors.Is(err, consume.ErrConflict):
		if p = httponce.Reused; r.KeyFunc != nil {
			p.Code, p.Detail = "CONFLICT", "a different request has the same ID"
		}
	case errors.Is(err, consume.ErrUncertain):
		p = httponce.Uncertain
		p.Code, p.Outcome = "UNCERTAIN", problem.Unknown
	case errors.Is(err, consume.ErrDead), errors.Is(err, consume.ErrStale): // An import stores closed requests as stale.
		p = httponce.Dead
		p.Code = "DEAD"
	default:
		p = httponce.Unavailable
		p.Code = "UNAVAILABLE"
	}
	return p
}
