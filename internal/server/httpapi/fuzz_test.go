package httpapi

import (
	"bufio"
	"bytes"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Every request gets a response, and an unauthenticated request succeeds only on a few public
// paths.
func FuzzRequest(f *testing.F) {
	for _, request := range []string{
		"GET /v1/kv/a%2F../b?consistency=serializable&max_age=1s HTTP/1.1\r\nHost: localhost\r\nAccept: application/json;q=0.5\r\nIf-None-Match: \"1-json\"\r\n\r\n",
		"GET /v1/kv?prefix=a&start=b&limit=5&keys_only HTTP/1.1\r\nHost: localhost\r\n\r\n",
		"PUT /v1/kv/a?ttl=1h&prev HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: \"k\"\r\nIf-Match: \"1\", W/\"2\"\r\nContent-Length: 1\r\n\r\nv",
		"POST /v1/incr/n?by=-1&min=0 HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer x\r\nIdempotency-Key: k\r\n\r\n",
		"POST /v1/txn HTTP/1.1\r\nHost: localhost\r\nContent-Length: 48\r\n\r\n{\"then\":[{\"put\":{\"key\":\"k\",\"value_base64\":\"\"}}]}",
		"POST /v1/inbox/begin/payments/1 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 14\r\n\r\n{\"owner\":\"w1\"}",
		"GET /v1/watch?prefix=a&list&heartbeat=1s HTTP/1.1\r\nHost: localhost\r\nLast-Event-ID: c1-3\r\n\r\n",
		"GET /v1/snapshot HTTP/1.1\r\nHost: localhost\r\n\r\n",
		"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
	} {
		f.Add([]byte(request))
	}
	closed := stubNode{response: &kvoncev1.Response{Code: kvoncev1.Code_UNAUTHENTICATED, Outcome: kvoncev1.Outcome_REFUSED}}
	node := NewServer(closed, prometheus.NewRegistry()).Handler
	open := []string{"/livez", "/readyz", "/leaderz", "/metrics", "/v1/openapi.json", "/", "/page.css", "/page.js"}
	f.Fuzz(func(t *testing.T, in []byte) {
		r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(in)))
		if err != nil {
			return
		}
		w := httptest.NewRecorder()
		node.ServeHTTP(w, r)
		if w.Code < http.StatusBadRequest {
			require.True(t, slices.Contains(open, r.URL.Path) || strings.HasPrefix(r.URL.Path, "/console/"),
				"%d %s", w.Code, w.Body)
		}
	})
}
