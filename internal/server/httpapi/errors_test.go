package httpapi

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Every code has an HTTP status, except those for access rule changes, which the HTTP API does not
// offer.
func TestEveryCodeHasAnHTTPStatus(t *testing.T) {
	for number := range kvoncev1.Code_name {
		c := kvoncev1.Code(number)
		accessCode := c >= kvoncev1.Code_NAME_UNKNOWN && c <= kvoncev1.Code_NO_ADMINISTRATOR
		if c > kvoncev1.Code_OK {
			require.Equal(t, accessCode, statusOf(c) == http.StatusInternalServerError, "%v", c)
		}
	}
}

// The HTTP status must be consistent with the outcome in the wire response.
func TestUnknownOutcomeIs504AndUnavailableClusterIs503(t *testing.T) {
	for _, c := range []kvoncev1.Code{kvoncev1.Code_LEADERSHIP_LOST, kvoncev1.Code_TIMEOUT} {
		p := problemOf(&kvoncev1.Response{Code: c, Outcome: kvoncev1.Outcome_UNKNOWN})
		require.Equal(t, []any{http.StatusGatewayTimeout, "unknown"}, []any{p.Status, p.Outcome})
	}
	p := problemOf(&kvoncev1.Response{Code: kvoncev1.Code_NOT_LEADER, Outcome: kvoncev1.Outcome_REFUSED})
	require.Equal(t, []any{http.StatusServiceUnavailable, "refused", uint64(retryAfterMs)}, []any{p.Status, p.Outcome, p.RetryAfterMs})
}

func TestAuthenticationErrorsNameTheirCause(t *testing.T) {
	const fromService = "unknown credentials"
	node := stubNode{metricsClosed: true, response: &kvoncev1.Response{Code: kvoncev1.Code_UNAUTHENTICATED, Message: fromService}}
	handler := NewServer(node, prometheus.NewRegistry()).Handler
	for _, c := range []struct {
		header string
		tls    *tls.ConnectionState
		want   string
	}{
		{"", nil, "header is missing"},
		{"", &tls.ConnectionState{}, "header is missing"},
		{"", withCertificate("ana"), fromService},
		{"Basic secret", nil, "does not use the Bearer scheme"},
		{"Basic secret", withCertificate("ana"), "does not use the Bearer scheme"},
		{"secret", nil, "does not use the Bearer scheme"},
		{"Bearer ", nil, "token is empty"},
		{"bearer secret", nil, fromService},
	} {
		for _, route := range []string{"GET /metrics", "GET /v1/status", "GET /v1/kv/k", "PUT /v1/kv/k"} {
			method, path, _ := strings.Cut(route, " ")
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, nil)
			r.TLS = c.tls
			if c.header != "" {
				r.Header.Set("Authorization", c.header)
			}
			handler.ServeHTTP(w, r)
			require.Equal(t, http.StatusUnauthorized, w.Code)
			require.Contains(t, w.Body.String(), c.want, "%s with %q", route, c.header)
			require.NotContains(t, w.Body.String(), "secret")
		}
	}
}

func withCertificate(user string) *tls.ConnectionState {
	chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: user}}}
	return &tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
}
