package httponce

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/accept"
	"github.com/kvonce/kvonce/internal/wire/problem"
)

const replayedHeader = "Idempotent-Replayed"

// ReplayGone responds to a duplicate whose response is no longer stored. A webhook provider reads
// only the status, so it gets 200 instead of the problem.
func (r *Request) ReplayGone(p problem.Details) {
	r.Writer.Header().Set(replayedHeader, "true")
	if r.KeyFunc != nil {
		r.Writer.WriteHeader(http.StatusOK)
		return
	}
	r.WriteProblem(p)
}

// Replay writes the stored response. If an operator supplied the result, it is not in HTTP format,
// so it is sent as the response body.
func (r *Request) Replay(result []byte) {
	w := r.Writer
	w.Header().Set(replayedHeader, "true")
	stored, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(result)), nil)
	if err != nil {
		_, _ = w.Write(result) // a write error means the caller has disconnected
		return
	}
	defer func() { _ = stored.Body.Close() }() // the body is in memory
	if r.ErrorWriter != nil && isRecordedGone(result) {
		w.Header()[digestHeader] = stored.Header[digestHeader]
		r.WriteProblem(ResponseGone)
		return
	}
	if err := decodeIfNeeded(stored, r.HTTP); err != nil {
		r.WriteProblem(problem.Details{Status: http.StatusNotAcceptable, Code: string(codeAnswerEncoded), Outcome: problem.Applied, Detail: err.Error()})
		return
	}
	for _, name := range stored.Header.Values(omittedHeader) {
		w.Header()[name] = []string{}
	}
	stored.Header.Del(omittedHeader)
	// Every stored response has a length, even if its handler declared none. An outer compressor that
	// has announced its coding may take a short length as a reason to send the body unchanged.
	if w.Header().Get("Content-Encoding") != "" {
		stored.Header.Del("Content-Length")
	}
	maps.Copy(w.Header(), stored.Header)
	for name := range stored.Trailer {
		w.Header().Add("Trailer", name)
	}
	// An outer compressor may remove the Content-Length only in WriteHeader. An empty 200 leaves the
	// header open to outer handlers, like a handler that wrote nothing.
	if stored.StatusCode != http.StatusOK || stored.ContentLength != 0 {
		w.WriteHeader(stored.StatusCode)
	}
	writeAtOnce(w, stored.Body)
	maps.Copy(w.Header(), stored.Trailer)
}

// writeAtOnce avoids io.Copy, which would truncate the body if an outer compressor reports more bytes
// than it was given. That of gin-contrib/gzip does so when it releases the bytes that it has held.
func writeAtOnce(w io.Writer, stored io.Reader) {
	body, _ := io.ReadAll(stored) // The source is in memory.
	if len(body) > 0 {
		_, _ = w.Write(body) // a write error means the caller has disconnected
	}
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
