package httpapi

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// wildcardListener wraps a listener and reports that it is bound to all interfaces.
type wildcardListener struct{ net.Listener }

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero, Port: 4301} }

// startServer starts a server that accepts every write, and returns its URL.
func startServer(t *testing.T, wrap func(net.Listener) net.Listener) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	changed := okResponse(&kvoncev1.OpResult{}, &kvoncev1.OpResult{Kvs: []*kvoncev1.KeyValue{newKey}})
	s := NewServer(stubNode{response: changed}, prometheus.NewRegistry())
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(wrap(l)) }()
	t.Cleanup(func() {
		require.NoError(t, s.Close())
		require.ErrorIs(t, <-ended, http.ErrServerClosed)
	})
	return "http://" + l.Addr().String()
}

func asLoopback(l net.Listener) net.Listener { return l }
func asWildcard(l net.Listener) net.Listener { return wildcardListener{l} }

// A page on another site can make a browser send any request that an HTML form can send. The
// browser identifies the page's origin in headers, so the server can reject the request.
func TestCrossOriginWritesAreRejected(t *testing.T) {
	node := startServer(t, asLoopback)
	for headers, status := range map[string]int{
		"": 201, // curl, scripts, clients in any language
		"Content-Type: application/x-www-form-urlencoded":         201, // curl -d
		"Sec-Fetch-Site: same-origin":                             201,
		"Sec-Fetch-Site: none":                                    201, // the user typed the URL
		"Origin: " + node:                                         201,
		"Sec-Fetch-Site: cross-site":                              403,
		"Sec-Fetch-Site: same-site":                               403, // a different port on the same host
		"Origin: http://evil.example":                             403,
		"Origin: null":                                            403,
		"Content-Type: text/plain\nOrigin: http://localhost:3000": 403,
	} {
		out, body, err := exchange("PUT", node+"/v1/kv/k", headers, "v")
		require.NoError(t, err)
		require.Equal(t, status, out.StatusCode, headers)
		if status == 403 {
			require.Contains(t, body, `"CROSS_ORIGIN","outcome":"not_applied"`)
		}
	}
	out, _, err := exchange("GET", node+"/livez", "Sec-Fetch-Site: cross-site", "")
	require.NoError(t, err)
	require.Equal(t, 200, out.StatusCode, "cross-site GET requests are allowed")
}

// To prevent DNS rebinding, a loopback listener rejects host names other than localhost, even for
// reads.
func TestLoopbackListenerRejectsForeignHostNames(t *testing.T) {
	loopback, wildcard := startServer(t, asLoopback), startServer(t, asWildcard)
	for host, known := range map[string]bool{
		"": true, "localhost:4301": true, "LocalHost": true, "localhost.": true, "127.0.0.1:4301": true, "127.0.0.2": true, "[::1]:4301": true, "[::1]": true,
		"evil.example": false, "evil.example:4301": false, "localhost.evil.example": false, "127.0.0.1.evil.example": false,
	} {
		for node, allowed := range map[string]bool{loopback: known, wildcard: true} {
			for _, path := range []string{"/v1/status", "/metrics", "/livez"} {
				r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, node+path, nil)
				require.NoError(t, err)
				r.Host = host
				out, err := noRedirectClient.Do(r)
				require.NoError(t, err)
				require.NoError(t, out.Body.Close())
				require.Equal(t, allowed, out.StatusCode == 200, "%q %s", host, path)
				require.Equal(t, allowed, out.StatusCode != http.StatusMisdirectedRequest, "%q %s", host, path)
			}
		}
	}
}

// A header that changes the meaning of a write is either honored or rejected, never ignored.
func TestUnsupportedHeadersAreRejected(t *testing.T) {
	for request, header := range map[string]string{
		"PUT /v1/kv/f":                    "Content-Range: bytes 5-9/10", // curl -T file -C 5
		"PUT /v1/kv/g":                    "Content-Encoding: gzip",
		"PUT /v1/kv/h":                    "Content-Type: multipart/form-data; boundary=x", // curl -F file=@f
		"POST /v1/incr/n":                 `If-Match: "3"`,
		"POST /v1/txn":                    "If-None-Match: *",
		"POST /v1/inbox/process/orders/1": "If-None-Match: *",
	} {
		method, target, _ := strings.Cut(request, " ")
		name, value, _ := strings.Cut(header, ": ")
		r := httptest.NewRequest(method, target, strings.NewReader(someTxn))
		r.Header.Set(name, value)
		w := httptest.NewRecorder()
		newAPI(stubNode{}).ServeHTTP(w, r)
		require.Equal(t, http.StatusBadRequest, w.Code, request)
		require.Contains(t, w.Body.String(), name)
	}
}

// A character that should have been percent-encoded does not change how the path is split into
// consumer and key. The test also checks that content negotiation handles the common forms of the
// Accept header.
func TestUnescapedPathsAndAcceptVariantsAreHandled(t *testing.T) {
	for _, key := range []string{"a%7Cb", "a|b"} {
		r := &request{Request: httptest.NewRequest(http.MethodPost, "/v1/inbox/process/orders%2Feu/"+key, nil)}
		require.Nil(t, r.findOperation())
		require.Equal(t, []string{"orders/eu", "a|b"}, []string{string(r.consumer), string(r.key)})
	}
	for accepted, want := range map[string]string{"Application/JSON": jsonText, "*/*, application/json;q=0.1": rawBytes, "application/json, text/plain, */*": jsonText} {
		r := httptest.NewRequest(http.MethodGet, "/v1/kv/k", nil)
		r.Header.Set("Accept", accepted)
		w := httptest.NewRecorder()
		newAPI(stubNode{response: readResponse(false, someKey)}).ServeHTTP(w, r)
		require.Equal(t, want, w.Header().Get("Content-Type"), accepted)
	}
}
