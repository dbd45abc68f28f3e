package idempotencykey

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Any key that Parse accepts yields the same value when it is quoted as the IETF draft specifies.
func FuzzParse(f *testing.F) {
	f.Add(`order-9527`)
	f.Add(`"a\"\\b"`)
	f.Fuzz(func(t *testing.T, text string) {
		key, err := Parse(http.Header{"Idempotency-Key": {text}})
		if err != nil {
			return
		}
		require.NotEmpty(t, key)
		require.LessOrEqual(t, len(key), MaxBytes)
		again, err := Parse(http.Header{"Idempotency-Key": {`"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(key) + `"`}})
		require.NoError(t, err)
		require.Equal(t, key, again)
	})
}

// A URL and its canonical form have the same decoded path and the same identity.
func FuzzPath(f *testing.F) {
	f.Add("/v1/kv/a%2Fb/../c|d?ttl=1h&prev")
	f.Add("/v1/kv/%73//?b=%31&a=+")
	f.Fuzz(func(t *testing.T, target string) {
		u, err := url.ParseRequestURI(target)
		if err != nil || !strings.HasPrefix(target, "/") {
			return
		}
		r := &http.Request{URL: u, RequestURI: target}
		path := Path(r)
		form := path
		if u.RawQuery != "" {
			form += "?" + canonicalQuery(u.RawQuery)
		}
		canonical, err := url.ParseRequestURI(form)
		require.NoError(t, err)
		require.Equal(t, u.Path, canonical.Path)
		again := &http.Request{URL: canonical, RequestURI: form}
		require.Equal(t, path, Path(again))
		require.Equal(t, Identity(r, path, nil), Identity(again, path, nil))
	})
}
