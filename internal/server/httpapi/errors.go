package httpapi

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"unicode/utf8"

	"github.com/kvonce/kvonce/internal/wire/codes"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// httpOnlyCode is an error code that only the HTTP API returns. All other codes come from the wire
// protocol.
type httpOnlyCode string

// String returns the code as it appears in responses.
func (c httpOnlyCode) String() string { return string(c) }

const (
	noSuchPath       httpOnlyCode = "NO_SUCH_PATH"
	methodNotAllowed httpOnlyCode = "METHOD_NOT_ALLOWED"
	compareFailed    httpOnlyCode = "COMPARE_FAILED"
	keyRequired      httpOnlyCode = "IDEMPOTENCY_KEY_REQUIRED"
	keyReused        httpOnlyCode = "IDEMPOTENCY_KEY_REUSED"
	notGivenUp       httpOnlyCode = "NOT_GIVEN_UP"
)

const notFound = kvoncev1.Code_NOT_FOUND

// statusOf returns the HTTP status for an error code. Codes that have no HTTP status map to 500.
// Those codes concern changes to access rules, which the HTTP API does not offer.
func statusOf(code fmt.Stringer) int {
	return cmp.Or(codes.Of(code.String()).HTTP, http.StatusInternalServerError)
}

// retryAfterMs is the default retry delay for 503 responses that do not specify one.
const retryAfterMs = 1000

func newProblem(code fmt.Stringer, outcome, detail string) *problem.Details {
	p := &problem.Details{Status: statusOf(code), Code: code.String(), Outcome: outcome, Detail: detail}
	if p.Status == http.StatusServiceUnavailable {
		p.RetryAfterMs = retryAfterMs
	}
	return p
}

// reject returns the error for a request that had no effect.
func reject(code fmt.Stringer, detail string, args ...any) *problem.Details {
	return newProblem(code, problem.NotApplied, fmt.Sprintf(detail, args...))
}

// badRequest rejects a request as INVALID_ARGUMENT.
func badRequest(detail string, args ...any) *problem.Details {
	return reject(kvoncev1.Code_INVALID_ARGUMENT, detail, args...)
}

// unknownName rejects a field, parameter or value that this version does not know. Its status is 400
// instead of the code's usual 501, because the cause is often a typo, which must not make a proxy
// retry the request or count it as a failure of the node.
func unknownName(detail string, args ...any) *problem.Details {
	p := reject(kvoncev1.Code_UNKNOWN_COMMAND, detail, args...)
	p.Status = http.StatusBadRequest
	p.Detail += "; check the spelling, or upgrade the node if the client is newer"
	return p
}

// parseProblem rejects a part of the request that could not be parsed.
func parseProblem(part string, err error) *problem.Details {
	if _, ok := errors.AsType[*kvjson.UnknownNameError](err); ok {
		return unknownName("%s: %v", part, err)
	}
	return badRequest("%s: %v", part, err)
}

var outcomes = map[kvoncev1.Outcome]string{
	kvoncev1.Outcome_APPLIED: problem.Applied, kvoncev1.Outcome_NOT_APPLIED: problem.NotApplied,
	kvoncev1.Outcome_REFUSED: problem.Refused,
}

func outcomeOf(o kvoncev1.Outcome) string { return cmp.Or(outcomes[o], problem.Unknown) }

// problemOf converts a failed response to HTTP problem details.
func problemOf(r *kvoncev1.Response) *problem.Details {
	p := newProblem(r.GetCode(), outcomeOf(r.GetOutcome()), r.GetMessage())
	// A pause shares the code INBOX_FULL with an exhausted quota, but has its own status.
	if r.GetPaused() {
		p.Status, p.RetryAfterMs = http.StatusServiceUnavailable, retryAfterMs
	}
	// The client's cluster was replaced, so unlike a request to an unrelated cluster, this one
	// cannot succeed on another node.
	if r.GetCode() == kvoncev1.Code_WRONG_CLUSTER && r.GetIndex() > 0 {
		p.Status, p.RetryAfterMs = http.StatusGone, 0
	}
	p.Limit, p.RetryAfterMs = r.GetLimit(), cmp.Or(r.GetRetryAfterMs(), p.RetryAfterMs)
	if key := r.GetKey(); utf8.Valid(key) {
		p.Key = string(key)
	} else {
		p.KeyBase64 = key
	}
	return p
}

// authorizationMistake explains what is wrong with the Authorization header, or returns "" if the
// credentials are well formed. It never quotes the header, which may contain a secret.
func authorizationMistake(r *http.Request) string {
	const advice = "; send 'Authorization: Bearer TOKEN'"
	scheme, token, _ := strings.Cut(strings.TrimSpace(r.Header.Get("Authorization")), " ")
	switch {
	case scheme == "" && transport.NameIn(r.TLS) != "":
		return ""
	case scheme == "":
		return "authentication is required, but the Authorization header is missing or empty" + advice
	case !strings.EqualFold(scheme, "Bearer"):
		return "the Authorization header does not use the Bearer scheme" + advice
	case token == "":
		return "the bearer token is empty" + advice
	}
	return ""
}

// writeJSON sends a 200 response. Writing fails only if the client has disconnected.
func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", jsonText)
	_ = json.NewEncoder(w).Encode(v)
}
