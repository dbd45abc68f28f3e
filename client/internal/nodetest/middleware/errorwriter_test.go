package middleware

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
)

func TestErrorWriterFormatsEveryErrorOfTheMiddleware(t *testing.T) {
	t.Parallel()
	c, err := client.Open(t.Context(), cluster)
	require.NoError(t, err)
	defer c.Close(context.Background())
	var wrapped http.Handler
	post := func(key, body string) *httptest.ResponseRecorder {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/charges", strings.NewReader(body))
		if key != "" {
			r.Header.Set("Idempotency-Key", key)
		}
		wrapped.ServeHTTP(w, r)
		return w
	}
	var concurrent *httptest.ResponseRecorder
	wrapped = idempotent.Middleware{Client: c, Service: rand.Text(), Principal: func(*http.Request) string { return "alice" },
		Wait: -1, MaxRequest: 10, MaxResponse: 5, ErrorWriter: stripeError,
	}.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		concurrent = post("a", "USD 1")
		_, _ = io.WriteString(w, "too large to store")
	}))
	require.Equal(t, "too large to store", post("a", "USD 1").Body.String())
	gone := post("a", "USD 1")
	for _, e := range []struct {
		response *httptest.ResponseRecorder
		status   int
		code     string
	}{
		{post("", ""), 400, "IDEMPOTENCY_KEY_REQUIRED"},
		{post("\x80", ""), 400, "INVALID_ARGUMENT"},
		{concurrent, 409, "IN_PROGRESS"},
		{gone, 410, "ANSWER_GONE"},
		{post("b", "USD 1,000,000"), 413, "REQUEST_TOO_LARGE"},
		{post("a", "USD 2"), 422, "IDEMPOTENCY_KEY_REUSED"},
	} {
		require.Equal(t, e.status, e.response.Code, e.code)
		require.Contains(t, e.response.Body.String(), `{"error":{"code":"`+e.code+`"`)
	}
	require.Equal(t, "1", concurrent.Header().Get("Retry-After"))
	require.NotEmpty(t, gone.Header().Get("Repr-Digest"))
}

// stripeError writes an error in the format of Stripe's API.
func stripeError(w http.ResponseWriter, _ *http.Request, e idempotent.Problem) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(e.Status)
	_ = json.NewEncoder(w).Encode(map[string]any{"error": map[string]string{"code": e.Code, "message": e.Detail}})
}
