package httpapi

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestGetReturnsARawValueWithItsMetadataInHeaders(t *testing.T) {
	kv := &kvoncev1.KeyValue{Key: []byte("k"), Value: []byte("\xff"), CreateRevision: 1, ModRevision: 2, Version: 3, TtlMs: 4}
	found := &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED,
		Result: &kvoncev1.Response_Read{Read: &kvoncev1.ReadResult{Kvs: []*kvoncev1.KeyValue{kv}}}}
	r := httptest.NewRequest(http.MethodGet, "/v1/kv/k", nil)
	r.Header.Set("Accept", valueWithHeaders+", "+jsonText)
	w := httptest.NewRecorder()
	newAPI(stubNode{response: found}).ServeHTTP(w, r)

	require.Equal(t, "\xff", w.Body.String())
	for header, want := range map[string]string{
		"Content-Type": valueWithHeaders, "ETag": entityTag(2, rawForm),
		"Kvonce-Create-Revision": "1", "Kvonce-Mod-Revision": "2", "Kvonce-Version": "3", "Kvonce-Ttl-Ms": "4",
	} {
		require.Equal(t, want, w.Header().Get(header), header)
	}
}

// A cache replaces the headers of its stored response with those of the 304.
func TestNotModifiedHasTheHeadersOfTheKey(t *testing.T) {
	get := func(accept, tag string) *httptest.ResponseRecorder {
		kv := &kvoncev1.KeyValue{Key: []byte("k"), CreateRevision: 1, ModRevision: 2, Version: 3, TtlMs: 4}
		found := &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED,
			Result: &kvoncev1.Response_Read{Read: &kvoncev1.ReadResult{Kvs: []*kvoncev1.KeyValue{kv}}}}
		r := httptest.NewRequest(http.MethodGet, "/v1/kv/k", nil)
		r.Header.Set("Accept", accept)
		if tag != "" {
			r.Header.Set("If-None-Match", tag)
		}
		w := httptest.NewRecorder()
		newAPI(stubNode{response: found}).ServeHTTP(w, r)
		return w
	}
	for _, accept := range []string{rawBytes, jsonText, valueWithHeaders} {
		want := get(accept, "").Header()
		want.Del("Content-Type")
		want.Del("Content-Length")
		revalidated := get(accept, want.Get("ETag"))
		require.Equal(t, http.StatusNotModified, revalidated.Code, accept)
		require.Equal(t, "4", revalidated.Header().Get("Kvonce-Ttl-Ms"), accept)
		require.Equal(t, want, revalidated.Header(), accept)
	}
}
