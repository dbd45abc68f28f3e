package middleware

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
)

// The status must not be 4xx, because a webhook sender would then drop the request.
func TestConfigurationErrorReturns503(t *testing.T) {
	c, err := client.Open(t.Context(), cluster)
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close(t.Context())) }()
	m := idempotent.Middleware{Client: c, Service: t.Name(), Principal: func(*http.Request) string { return "alice" }}
	for _, m.Lease = range []time.Duration{24 * time.Hour, -time.Second} {
		request, response := httptest.NewRequest(http.MethodPost, "/charges", nil), httptest.NewRecorder()
		request.Header.Set("Idempotency-Key", "k")
		m.Wrap(http.NotFoundHandler()).ServeHTTP(response, request)
		require.Equal(t, http.StatusServiceUnavailable, response.Code)
		require.Contains(t, response.Body.String(), "misconfigured")
	}
	m.Service = strings.Repeat("s", 1025)
	require.Panics(t, func() { m.Wrap(http.NotFoundHandler()) })
}
