package idempotencykey

import (
	"crypto/sha256"
	"encoding/binary"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// identityHeaders are the headers that change the effect of a request: preconditions, the range
// that the body replaces, the method override that some frameworks support, and the parameters of a
// WebDAV COPY or MOVE.
var identityHeaders = []string{"If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since", "Content-Range",
	"X-Http-Method-Override", "Destination", "Overwrite", "Depth"}

// Identity returns a hash that distinguishes different requests with the same Idempotency-Key.
// Retries of a request have the same identity, however they are encoded and whichever program
// handles them. The hash covers everything that determines the request's effect:
//
//   - The path, as decoded segments; see Path.
//   - The query parameters, decoded and sorted by name.
//   - The content, which the caller must pass in a canonical form.
//   - The values of identityHeaders and extraHeaders, so the same write with a different
//     precondition is a different request.
//
// The method and the caller's identity are omitted, because the key is already scoped to them. Also
// omitted is anything that may differ between retries: the host, proxies, the requested response
// format, dates, tokens, cookies, trace IDs, and the route or handler that serves the request.
//
// For a typical request, the result is the SHA-256 hash of the path, query and content as they were
// sent, which is what release 0.1.0 stored.
func Identity(r *http.Request, path string, content []byte, extraHeaders ...string) []byte {
	parts := [][]byte{[]byte(path), []byte(canonicalQuery(originalURL(r).RawQuery)), content}
	for _, name := range slices.Concat(identityHeaders, extraHeaders) {
		if values := r.Header.Values(name); len(values) > 0 {
			parts = append(parts, []byte(http.CanonicalHeaderKey(name)), []byte(strings.Join(values, ", ")))
		}
	}
	sum := sha256.Sum256(Joined(parts...))
	return sum[:]
}

// Joined concatenates parts, each prefixed with its length, so that the boundaries between them are
// unambiguous.
func Joined(parts ...[]byte) (b []byte) {
	for _, p := range parts {
		b = append(binary.AppendUvarint(b, uint64(len(p))), p...)
	}
	return b
}

// Path returns the request's path with each segment in a canonical percent-encoding. An encoded
// slash remains part of its segment.
func Path(r *http.Request) string {
	segments := strings.Split(SentPath(originalURL(r)), "/")
	for i, s := range segments {
		if text, err := url.PathUnescape(s); err == nil {
			segments[i] = escape(text)
		}
	}
	return strings.Join(segments, "/")
}

// originalURL returns the URL that the client sent, provided that the server has at most removed a
// prefix from it, as http.StripPrefix does. If the server rewrote the request in any other way,
// originalURL returns r.URL.
func originalURL(r *http.Request) *url.URL {
	sent, err := url.ParseRequestURI(r.RequestURI)
	if err != nil || sent.RawQuery != r.URL.RawQuery || !strings.HasSuffix(sent.Path, r.URL.Path) {
		return r.URL
	}
	return sent
}

// SentPath returns the path of u exactly as it was sent. In contrast, URL.EscapedPath re-encodes a
// path if it contains characters that should have been escaped. That re-encoding turns an encoded
// slash into a separator.
func SentPath(u *url.URL) string {
	if text, err := url.PathUnescape(u.RawPath); err == nil && u.RawPath != "" && text == u.Path {
		return u.RawPath
	}
	return u.EscapedPath()
}

// escape percent-encodes the bytes that are not allowed in a path segment (RFC 3986, section 3.3),
// except for brackets, which clients send unescaped.
func escape(segment string) string {
	const unescaped = "-._~!$&'()*+,;=:@[]"
	var b strings.Builder
	for _, c := range []byte(segment) {
		if ('0' <= c && c <= '9') || ('a' <= c|0x20 && c|0x20 <= 'z') || strings.IndexByte(unescaped, c) >= 0 {
			b.WriteByte(c)
		} else {
			const hex = "0123456789ABCDEF"
			b.Write([]byte{'%', hex[c>>4], hex[c&15]})
		}
	}
	return b.String()
}

// canonicalQuery returns a form that is the same for all equivalent query strings. A query that
// cannot be decoded is returned unchanged.
func canonicalQuery(raw string) string {
	type parameter struct{ name, text string }
	var list []parameter
	for pair := range strings.SplitSeq(raw, "&") {
		name, value, _ := strings.Cut(pair, "=")
		name, badName := url.QueryUnescape(name)
		value, badValue := url.QueryUnescape(value)
		if badName != nil || badValue != nil {
			return raw
		}
		text := url.QueryEscape(name)
		if value != "" {
			text += "=" + url.QueryEscape(value)
		}
		list = append(list, parameter{name, text})
	}
	slices.SortStableFunc(list, func(a, b parameter) int { return strings.Compare(a.name, b.name) })
	texts := make([]string, len(list))
	for i, p := range list {
		texts[i] = p.text
	}
	return strings.Join(texts, "&")
}
