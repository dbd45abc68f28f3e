package idempotent

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"compress/zlib"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/accept"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/problem"
)

// omittedHeader is the name of a header in stored responses. It lists the headers that the wrapped
// handler removed: either an outer handler had set them, or net/http would have added them.
const omittedHeader = "Idempotent-Without"

// digestHeader holds the digest of a body that is too large to store.
const digestHeader = "Repr-Digest"

// privateHeaders are specific to one caller or connection, and are never stored.
var privateHeaders = []string{"Set-Cookie", "Connection", "Keep-Alive", "Upgrade"}

// record returns the handler's response in HTTP/1.1 wire format. It includes only the headers that
// the handler changed, because outer handlers run again for a retry. If the body exceeds limit,
// record returns a 410 response with the body's digest (RFC 9530) instead.
func (r *response) record(limit int) []byte {
	switch {
	case r.hijacked:
		return recordGone(http.Header{})
	case r.size > limit:
		sum := r.bodyDigest().Sum(nil)
		return recordGone(http.Header{digestHeader: {"sha-256=:" + base64.StdEncoding.EncodeToString(sum) + ":"}})
	}
	body := r.body()
	stored := http.Response{StatusCode: cmp.Or(r.status, http.StatusOK), ProtoMajor: 1, ProtoMinor: 1, Header: r.headerToRecord(),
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
	short := newResponse(discardWriter(header))
	short.before = nil
	problem.Write(short, gone(storedGone))
	return short.record(len(short.body()))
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
func (r *response) headerToRecord() http.Header {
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
func (r *response) sniffedContentType() []string {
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
func (r *response) trailer() http.Header {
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

// replay writes the stored response. If an operator supplied the result, it is not in HTTP format,
// so it is sent as the response body.
func (h *handler) replay(w http.ResponseWriter, r *http.Request, receipt *client.Receipt) {
	w.Header().Set("Idempotent-Replayed", "true")
	if receipt.ResultGone {
		h.writeProblem(w, r, gone(idempotencykey.ResponseGone))
		return
	}
	stored, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(receipt.Result)), nil)
	if err != nil {
		_, _ = w.Write(receipt.Result) // a write error means the caller has disconnected
		return
	}
	defer func() { _ = stored.Body.Close() }() // the body is in memory
	if h.ErrorWriter != nil && isRecordedGone(receipt.Result) {
		w.Header()[digestHeader] = stored.Header[digestHeader]
		h.writeProblem(w, r, gone(idempotencykey.ResponseGone))
		return
	}
	if err := decodeIfNeeded(stored, r); err != nil {
		h.writeProblem(w, r, problem.Details{Status: http.StatusNotAcceptable, Code: string(codeAnswerEncoded), Outcome: problem.Applied, Detail: err.Error()})
		return
	}
	for _, name := range stored.Header.Values(omittedHeader) {
		w.Header()[name] = []string{}
	}
	stored.Header.Del(omittedHeader)
	maps.Copy(w.Header(), stored.Header)
	for name := range stored.Trailer {
		w.Header().Add("Trailer", name)
	}
	// An outer compressor may remove the Content-Length only in WriteHeader. An empty 200 leaves the
	// header open to outer handlers, like a handler that wrote nothing.
	if stored.StatusCode != http.StatusOK || stored.ContentLength != 0 {
		w.WriteHeader(stored.StatusCode)
	}
	_, _ = io.Copy(w, stored.Body)
	maps.Copy(w.Header(), stored.Trailer)
}

// decoders has a decoder for each content coding that the standard library supports.
var decoders = map[string]func(io.Reader) (io.ReadCloser, error){
	"gzip":    func(r io.Reader) (io.ReadCloser, error) { return gzip.NewReader(r) },
	"deflate": zlib.NewReader,
}

// decodeIfNeeded decompresses a stored response if r, the retried request, does not accept the
// response's content coding.
func decodeIfNeeded(stored *http.Response, r *http.Request) error {
	coding := strings.ToLower(stored.Header.Get("Content-Encoding"))
	if coding == "" || coding == "identity" || accept.Coding(r.Header.Values("Accept-Encoding"), coding) {
		return nil
	}
	decode, ok := decoders[coding]
	if !ok {
		return fmt.Errorf("the request was already applied; retry with Accept-Encoding: %s to get its response", coding)
	}
	body, err := decode(stored.Body)
	if err != nil {
		return fmt.Errorf("the request was already applied, but its stored response cannot be decoded: %w", err)
	}
	stored.Body = body
	stored.Header.Del("Content-Encoding")
	stored.Header.Del("Content-Length")
	return nil
}
