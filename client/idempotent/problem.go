package idempotent

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/client"
)

// problem is an error as RFC 9457 wants it, with what is known of the effect.
type problem struct {
	Status  int    `json:"status"`
	Title   string `json:"title"`
	Detail  string `json:"detail"`
	Code    string `json:"code"`
	Outcome string `json:"outcome"`
	// retryAfter is when to ask again, in seconds; 0 for never.
	retryAfter int
}

// ownCode is a code that nothing else gives.
type ownCode string

const (
	codeNotRecorded   ownCode = "NOT_RECORDED"
	codeAnswerEncoded ownCode = "ANSWER_ENCODED"
	codeBodyConsumed  ownCode = "BODY_CONSUMED"
)

var gone = problem{Status: http.StatusGone, Code: "ANSWER_GONE", Outcome: client.Applied.String(), Detail: "the request was done before, and its answer is no longer kept"}

// fail writes a problem; without an outcome nothing happened.
func fail(w http.ResponseWriter, p problem) {
	p.Title = http.StatusText(p.Status)
	if p.Outcome == "" {
		p.Outcome = client.NotApplied.String()
	}
	if p.retryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(p.retryAfter))
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p) // what can't be written has no reader
}

// refused is the outcome of a copy that did nothing, while an earlier one may have run, or a later one may.
const refused = "refused"

// refuse writes the problem of a request with a key that didn't run.
func refuse(w http.ResponseWriter, p problem) {
	p.Outcome = refused
	fail(w, p)
}

func unreadable(err error) problem {
	var over *http.MaxBytesError
	if errors.As(err, &over) {
		return problem{Status: http.StatusRequestEntityTooLarge, Code: "REQUEST_TOO_LARGE", Detail: "the body is too large: at most " + strconv.FormatInt(over.Limit, 10) + " bytes are allowed with an Idempotency-Key"}
	}
	return problem{Status: http.StatusBadRequest, Code: "INVALID_ARGUMENT", Detail: "the body can't be read: " + err.Error()}
}

// explanations say what a request gets that isn't done now, by the first error that fits.
var explanations = []struct {
	err error
	problem
}{
	{errForgotten, problem{Status: http.StatusGone, Code: gone.Code, Outcome: client.Unknown.String(), Detail: "the request has come before, and what became of it is no longer known"}},
	{errTooLate, problem{Status: http.StatusServiceUnavailable, Code: "NOT_READY", Detail: errTooLate.Error(), retryAfter: 1}},
	{client.ErrInProgress, problem{Status: http.StatusConflict, Detail: "the request is being worked on", retryAfter: 1}},
	{client.ErrConflict, problem{Status: http.StatusUnprocessableEntity, Code: "IDEMPOTENCY_KEY_REUSED", Detail: "another request had this Idempotency-Key; this one did nothing"}},
	{client.ErrUncertain, problem{Status: http.StatusConflict, Detail: "the request may have had its effect; an operator has to say", retryAfter: 60}},
	{client.ErrDead, problem{Status: http.StatusConflict, Detail: "the request was given up", Outcome: client.NotApplied.String()}},
	{client.ErrUnavailable, problem{Status: http.StatusServiceUnavailable, Detail: "the request wasn't run", retryAfter: 1}},
	{client.ErrInvalid, problem{Status: http.StatusBadRequest, Detail: "the request can't be remembered"}},
	{client.ErrKeyTooLong, problem{Status: http.StatusRequestURITooLong, Detail: "the request can't be remembered: its path is too long"}},
}

// explain answers a request that isn't done now.
func (r *run) explain(err error) {
	p := problem{Status: http.StatusServiceUnavailable, Detail: "the request wasn't run", retryAfter: 1}
	if client.OutcomeOf(err) == client.Unknown {
		p = problem{Status: http.StatusGatewayTimeout, Detail: "nobody can tell yet whether the request was done; send it again", retryAfter: 1}
	}
	for _, e := range explanations {
		if errors.Is(err, e.err) {
			p = e.problem
			break
		}
	}
	var failure *client.Error
	if errors.As(err, &failure) && p.Code == "" {
		p.Code = string(failure.Code)
	}
	if errors.Is(err, client.ErrConflict) {
		r.forget()
	}
	switch o := client.OutcomeOf(err); {
	case p.Outcome != "":
	case o == client.NotApplied:
		p.Outcome = refused
	default:
		p.Outcome = o.String()
	}
	fail(r.writer, p)
}

// forget discards the dead letter of a request that came under another one's key: its caller has been told.
func (r *run) forget() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.request.Context()), time.Second)
	defer cancel()
	_, _ = r.Client.Inbox().Discard(ctx, client.DeadLetter{Consumer: r.Service, Key: r.message.Key, Fingerprint: r.message.Fingerprint}) // or an operator does
}
