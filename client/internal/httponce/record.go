package httponce

import (
	"bytes"
	"encoding/base64"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/problem"
)

// omittedHeader is the name of a header in stored responses. It lists the headers that the wrapped
// handler removed: either an outer handler had set them, or net/http would have added them.
const omittedHeader = "Idempotent-Without"

// digestHeader holds the digest of a body that is too large to store.
const digestHeader = "Repr-Digest"

// privateHeaders are specific to one caller or connection, and are never stored.
var privateHeaders = []string{"Set-Cookie", "Connection", "Keep-Alive", "Upgrade"}

// Record returns the handler's response in HTTP/1.1 wire format. It includes only the headers that
// the handler changed, because outer handlers run again for a retry. If the body exceeds limit,
// Record returns a 410 response with the body's digest (RFC 9530) instead.
func (r *Response) Record(limit int) []byte {
	switch {
	case r.hijacked:
		return recordGone(http.Header{})
	case r.size > limit:
		sum := r.bodyDigest().Sum(nil)
		return recordGone(http.Header{digestHeader: {"sha-256=:" + base64.StdEncoding.EncodeToString(sum) + ":"}})
	}
	body := r.body()
	stored := http.Response{StatusCode: r.Status(), ProtoMajor: 1, ProtoMinor: 1, Header: r.headerToRecord(),
		ContentLength: int64(len(body)), Body: io.NopCloser(bytes.NewReader(body))}
	if trailer := r.trailer(); len(trailer) > 0 {
		stored.Trailer, stored.ContentLength, stored.TransferEncoding = trailer, -1, []string{"chunked"}
	}
	var b bytes.Buffer
	_ = stored.Write(&b) // writing to a buffer cannot fail
	return b.Bytes()
}

// recordGone returns the stored form of a 410 response, which means that the original response
// cannot be replayed.
func recordGone(header http.Header) []byte {
	short := NewResponse(discardWriter(header))
	short.before = nil
	problem.Write(short, gone(storedGone))
	return short.Record(len(short.body()))
}

// isRecordedGone reports whether a stored response came from recordGone. The stored form does not
// depend on ErrorWriter, so that all instances and versions can replay it.
func isRecordedGone(stored []byte) bool {
	return bytes.HasPrefix(stored, []byte("HTTP/1.1 410 ")) && bytes.Contains(stored, []byte(storedGone))
}

// discardWriter is an http.ResponseWriter that discards everything written to it.
type discardWriter http.Header

func (b discardWriter) Header() http.Header       { return http.Header(b) }
func (discardWriter) Write(b []byte) (int, error) { return len(b), nil }
func (discardWriter) WriteHeader(int)             {}

// headerToRecord returns the handler's changes to the response header.
func (r *Response) headerToRecord() http.Header {
	written := r.written
	if written == nil {
		written = r.Header()
	}
	header := difference(r.before, written)
	maps.DeleteFunc(header, func(name string, _ []string) bool {
		return slices.Contains(privateHeaders, http.CanonicalHeaderKey(name))
	})
	if _, typed := written["Content-Type"]; !typed && written.Get("Content-Encoding") == "" && len(r.body()) > 0 {
		header["Content-Type"] = r.sniffedContentType()
	}
	for _, name := range slices.Sorted(maps.Keys(header)) {
		if len(header[name]) == 0 {
			header.Add(omittedHeader, name)
		}
	}
	return header
}

// sniffedContentType returns the Content-Type that net/http would detect from the bytes written
// before the first flush, or nil if no bytes were written by then.
func (r *Response) sniffedContentType() []string {
	first := slices.IndexFunc(r.steps, func(b []byte) bool { return b == nil })
	if first < 0 {
		first = len(r.steps)
	}
	if prefix := bytes.Join(r.steps[:first], nil); len(prefix) > 0 {
		return []string{http.DetectContentType(prefix)}
	}
	return nil
}

// trailer returns the trailers that the handler set: those declared in the Trailer header and those
// with http.TrailerPrefix.
func (r *Response) trailer() http.Header {
	t := http.Header{}
	announced := strings.Split(strings.Join(r.written["Trailer"], ","), ",")
	for name, values := range difference(r.written, r.Header()) {
		if len(values) == 0 {
			continue
		}
		bare, marked := strings.CutPrefix(name, http.TrailerPrefix)
		if marked || slices.ContainsFunc(announced, func(a string) bool { return strings.EqualFold(strings.TrimSpace(a), name) }) {
			t[bare] = values
		}
	}
	return t
}

// StatusOnly returns the stored form of a response without its body. A webhook provider reads only
// the status, and would treat a 410 as a failed delivery.
func (r *Response) StatusOnly() []byte {
	short := NewResponse(discardWriter{})
	short.WriteHeader(r.Status())
	return short.Record(0)
}
