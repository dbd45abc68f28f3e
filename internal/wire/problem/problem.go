// Package problem writes HTTP errors as RFC 9457 problem details, for the node's HTTP API and for
// the idempotency middleware.
package problem

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strconv"
)

// The values of Details.Outcome.
const (
	Applied    = "applied"
	NotApplied = "not_applied"
	Refused    = "refused" // This attempt had no effect, but an earlier or later attempt may take effect.
	Unknown    = "unknown"
)

// Details is an error response. Its RFC 9457 problem type is about:blank, so the Write function
// sets Title to the HTTP status text.
type Details struct {
	Status       int    `json:"status"`
	Title        string `json:"title"`
	Detail       string `json:"detail"`
	Code         string `json:"code"`
	Outcome      string `json:"outcome"`                  // defaults to NotApplied
	Action       string `json:"action,omitempty"`         // the action that an inbox worker should take on its delivery
	Limit        uint64 `json:"limit,omitempty"`          // the limit that was exceeded
	Key          string `json:"key,omitempty"`            // the key at which a transaction failed
	KeyBase64    []byte `json:"key_base64,omitempty"`     // replaces Key if that is not valid UTF-8
	RetryAfterMs uint64 `json:"retry_after_ms,omitempty"` // also sent as Retry-After, rounded up
	Stopped      bool   `json:"stopped,omitempty"`        // an operator has stopped the inbox message
	RetryAfter   uint64 `json:"-"`                        // in seconds; sent only as a header
	Allow        string `json:"-"`                        // the Allow header
}

// Write sends p as the response.
func Write(w http.ResponseWriter, p Details) {
	p.Title, p.Outcome = http.StatusText(p.Status), cmp.Or(p.Outcome, NotApplied)
	SetRetryAfter(w, p)
	if p.Status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer") // RFC 9110, section 15.5.2
	}
	if p.Allow != "" {
		w.Header().Set("Allow", p.Allow)
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p) // fails only if the client has disconnected
}

// SetRetryAfter sets the Retry-After header if p specifies a delay.
func SetRetryAfter(w http.ResponseWriter, p Details) {
	if seconds := cmp.Or(p.RetryAfter, (p.RetryAfterMs+999)/1000); seconds > 0 {
		w.Header().Set("Retry-After", strconv.FormatUint(seconds, 10))
	}
}
