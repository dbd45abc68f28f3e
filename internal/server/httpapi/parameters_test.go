package httpapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestParameterErrorsDescribeExpectedFormat(t *testing.T) {
	for target, want := range map[string]string{
		"/v1/kv/k?max_age=10":                            `parameter max_age: \"10\" must be a positive duration, such as 500ms or 1h30m`,
		"/v1/kv?limit=ten":                               `parameter limit: \"ten\" must be a non-negative integer`,
		"/v1/kv?keys_only=perhaps":                       `parameter keys_only: \"perhaps\" must be true or false`,
		"/v1/kv?consistency=strong":                      `parameter consistency: \"strong\" must be linearizable or serializable`,
		"/v1/inbox/messages/payments?after=x":            `parameter after: invalid cursor \"x\"`,
		"/v1/inbox/messages/payments?after=x%2Fk":        `parameter after: invalid cursor \"x/k\"`,
		"/v1/inbox/dead-letters/payments?after=x%2Fk":    `parameter after: invalid cursor \"x/k\"`,
		"/v1/inbox/dead-letters/payments?error=":         `parameter error: is empty`,
		"/v1/inbox/messages/payments?key_prefix=":        `parameter key_prefix: is empty`,
		"/v1/inbox/dead-letters/payments?reason=old":     `must be key_conflict, rejected or resolved`,
		"/v1/inbox/messages/payments?since=noon":         `must be an RFC 3339 time`,
		"/v1/inbox/messages/payments?state=lost&limit=1": `parameter state: \"lost\" must be in_progress, completed, released, uncertain, stale or dead`,
	} {
		w := httptest.NewRecorder()
		newAPI(stubNode{}).ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
		require.Equal(t, http.StatusBadRequest, w.Code, target)
		require.Contains(t, w.Body.String(), want)
	}
	w := httptest.NewRecorder()
	r := httptest.NewRequest(http.MethodPost, "/v1/incr/n?by=1.5", nil)
	r.Header.Set("Idempotency-Key", "a")
	newAPI(stubNode{}).ServeHTTP(w, r)
	require.Contains(t, w.Body.String(), `parameter by: \"1.5\" must be a 64-bit integer`)
}

// An increment that specifies its amount in the body, as a form or as JSON, must be rejected
// instead of adding the default of 1.
func TestIncrementRejectsRequestBody(t *testing.T) {
	for content, status := range map[string]int{"": 200, "{}": 200, "\n": 200, "by=5": 400, `{"by":5}`: 400, "5": 400} {
		w := httptest.NewRecorder()
		r := httptest.NewRequest(http.MethodPost, "/v1/incr/n", strings.NewReader(content))
		r.Header.Set("Idempotency-Key", "a")
		newAPI(stubNode{response: inboxResponse(kvoncev1.InboxResult_PROCESSED, &kvoncev1.OpResult{Number: 1})}).ServeHTTP(w, r)
		require.Equal(t, status, w.Code, content)
	}
}
