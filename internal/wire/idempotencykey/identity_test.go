package idempotencykey

import (
	"crypto/sha256"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func identity(t *testing.T, target string, header http.Header, content string) string {
	r := httptest.NewRequest(http.MethodPut, target, nil)
	r.Header = header
	return Path(r) + string(Identity(r, Path(r), []byte(content)))
}

// Different encodings of the same request have the same identity, and different requests do not.
func TestIdentityIgnoresEncodingButDistinguishesRequests(t *testing.T) {
	for name, same := range map[string][2]string{
		"encoded letters":               {"/kv/%6Fl%c3%a1", "/kv/ol%C3%A1"},
		"an unescaped character":        {"/a%2Fb/c%7Cd", "/a%2Fb/c|d"},
		"order of parameters":           {"/kv/a?ttl=1h&prev", "/kv/a?prev=&ttl=%31h"},
		"a space in the query":          {"/kv/a?q=x+y", "/kv/a?q=x%20y"},
		"optionally escaped characters": {"/kv/a(1)@b", "/kv/a%281%29%40b"},
	} {
		require.Equal(t, identity(t, same[0], nil, "v"), identity(t, same[1], nil, "v"), name)
	}
	seen := map[string]string{}
	for name, r := range map[string]struct {
		target, field, value, content string
	}{
		"plain":                       {"/kv/a", "", "", "v"},
		"another path":                {"/kv/b", "", "", "v"},
		"an encoded slash":            {"/kv%2Fa", "", "", "v"},
		"a parameter":                 {"/kv/a?by=2", "", "", "v"},
		"another parameter value":     {"/kv/a?by=3", "", "", "v"},
		"two values":                  {"/kv/a?by=2&by=3", "", "", "v"},
		"in another order":            {"/kv/a?by=3&by=2", "", "", "v"},
		"another content":             {"/kv/a", "", "", "w"},
		"a condition":                 {"/kv/a", "If-None-Match", "*", "v"},
		"another precondition header": {"/kv/a", "If-Match", "*", "v"},
		"another tag":                 {"/kv/a", "If-Match", `"7"`, "v"},
		"a content range":             {"/kv/a", "Content-Range", "bytes 5-9/10", "v"},
		"an undecodable parameter":    {"/kv/a?by=%zz", "", "", "v"},
		"content and range":           {"/kv/a", "Content-Range", "bytes 5-9/10", "w"},
	} {
		header := http.Header{}
		if r.field != "" {
			header.Set(r.field, r.value)
		}
		id := identity(t, r.target, header, r.content)
		require.Empty(t, seen[id], name)
		seen[id] = name
	}
}

// Release 0.1.0 stored the SHA-256 hash of the path, query and body as they were sent, each
// prefixed with its length. Typical requests must keep that identity.
func TestIdentityOfTypicalRequestMatchesFirstRelease(t *testing.T) {
	for _, target := range []string{"/v1/kv/greeting", "/v1/kv/a/b.c-d_e~f?ttl=1h30m", "/v1/kv/ol%C3%A1%20x?prev", "/v1/incr/user:1@example?by=-2"} {
		r := httptest.NewRequest(http.MethodPut, target, nil)
		path, query, _ := strings.Cut(target, "?")
		sum := sha256.Sum256([]byte(string(rune(len(path))) + path + string(rune(len(query))) + query + "\x02ok"))
		require.Equal(t, sum[:], Identity(r, Path(r), []byte("ok")), target)
	}
}

// Stripping a prefix from the path, as http.StripPrefix does, does not change a request's identity.
// Rewriting the path changes the identity.
func TestCanonicalPathIncludesStrippedPrefix(t *testing.T) {
	for target, want := range map[string]string{"/charges": "/api/charges", "/refunds": "/refunds"} {
		r := httptest.NewRequest(http.MethodPost, "/api/charges", nil)
		r.URL = &url.URL{Path: target}
		require.Equal(t, want, Path(r))
	}
	r, err := http.NewRequest(http.MethodPost, "http://shop/a%2Fb", nil) // a client-side request has no RequestURI
	require.NoError(t, err)
	require.Equal(t, "/a%2Fb", Path(r))
}
