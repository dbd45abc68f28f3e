package problem

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

// The middleware stores these bytes in the cluster, so the field order matters too.
func TestProblemResponseHasStatusHeadersAndBody(t *testing.T) {
	for _, c := range []struct {
		details Details
		header  http.Header
		body    string
	}{
		{Details{Status: 409, Detail: "d", Code: "C", Outcome: Refused, RetryAfter: 60},
			http.Header{"Retry-After": {"60"}},
			`{"status":409,"title":"Conflict","detail":"d","code":"C","outcome":"refused"}`},
		{Details{Status: 409, Outcome: Unknown, Limit: 7, RetryAfterMs: 1001},
			http.Header{"Retry-After": {"2"}},
			`{"status":409,"title":"Conflict","detail":"","code":"","outcome":"unknown","limit":7,"retry_after_ms":1001}`},
		{Details{Status: 401},
			http.Header{"Www-Authenticate": {"Bearer"}},
			`{"status":401,"title":"Unauthorized","detail":"","code":"","outcome":"not_applied"}`},
		{Details{Status: 405, Allow: "GET, HEAD"},
			http.Header{"Allow": {"GET, HEAD"}},
			`{"status":405,"title":"Method Not Allowed","detail":"","code":"","outcome":"not_applied"}`},
	} {
		w := httptest.NewRecorder()
		Write(w, c.details)
		c.header.Set("Content-Type", "application/problem+json")
		require.Equal(t, c.details.Status, w.Code)
		require.Equal(t, c.header, w.Header())
		require.Equal(t, c.body+"\n", w.Body.String())
	}
}
