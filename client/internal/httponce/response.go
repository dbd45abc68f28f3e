package httponce

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
)

// Response is the http.ResponseWriter passed to the wrapped handler. It buffers writes and flushes,
// and later replays them in order to the underlying writer. It shares the underlying writer's
// header map, so the handler can read and add to the headers set by outer handlers.
type Response struct {
	inner http.ResponseWriter
	// The before field is the header as outer handlers left it. The written field is the header at
	// the start of the response, or nil if the response has not started.
	before, written http.Header
	status          int // 0 if the handler did not call WriteHeader
	steps           [][]byte
	hijacked        bool
	started         chan struct{}
	// size is the length of the body, and buffered that of the part in steps. Beyond the limit, if
	// it is set, the body cannot be stored anyway, and the buffer is passed on to the caller.
	size, buffered, limit int
	headSent              bool
	digest                hash.Hash // of the part that was passed on; nil if there is none
	// watchWrite runs a write to the caller while the handler waits. It is set along with limit.
	watchWrite func(write func())
	// sent is set once the middleware has finished. A router that has kept this writer may still use
	// it, so later calls are not buffered. If they begin the response, onLateStatus gets its status.
	sent         bool
	onLateStatus func(status int)
	// withheld lets nothing reach the caller before Send. A hijack and writes beyond BufferBytes fail.
	withheld bool
	// ignoredStatus is the highest status that was written after the response had started.
	ignoredStatus int
	// rejectedBody is set after a write to a 204 or 304. That response is complete, so a later status
	// only reports the write's error, and is no sign that the handler has failed.
	rejectedBody bool
	copyErr      error
}

// BufferBytes is how much of a body is buffered, unless Stream raises the limit.
const BufferBytes = 8 << 20

var errBufferFull = errors.New("the response exceeds the 8 MiB that the idempotency middleware buffers")

// pieceBytes limits a watched write, so that a slow caller is not taken for one that has stopped.
const pieceBytes = 64 << 10

// flush is the nil entry in Response.steps that represents a call to Flush.
var flush []byte

// NewResponse buffers what a handler writes to w.
func NewResponse(w http.ResponseWriter) *Response {
	return &Response{inner: w, before: w.Header().Clone(), started: make(chan struct{}), onLateStatus: func(int) {}}
}

// Stream passes on the start of a body that is too large to store, with each write inside watch.
func (r *Response) Stream(storable int, watch func(write func())) {
	r.limit, r.watchWrite = max(storable, BufferBytes), watch
}

// Withhold lets no byte reach the caller before Send.
func (r *Response) Withhold() { r.withheld = true }

// OnLateStatus sets the function that gets a status that is written only after Send.
func (r *Response) OnLateStatus(f func(status int)) { r.onLateStatus = f }

// Status returns the handler's status, which is 200 by default.
func (r *Response) Status() int { return cmp.Or(r.status, http.StatusOK) }

// IgnoredStatus returns the highest status that came too late to take effect, or 0.
func (r *Response) IgnoredStatus() int { return r.ignoredStatus }

// Size returns the length of the body that the handler has tried to write.
func (r *Response) Size() int { return r.size }

// Hijacked reports whether the handler has taken the connection or, after Withhold, has tried to.
func (r *Response) Hijacked() bool { return r.hijacked }

// HeadSent reports whether the header has been passed on.
func (r *Response) HeadSent() bool { return r.headSent }

// Started is closed at the first byte of the body.
func (r *Response) Started() <-chan struct{} { return r.started }

// Header implements http.ResponseWriter.
func (r *Response) Header() http.Header { return r.inner.Header() }

// WriteHeader implements http.ResponseWriter. Informational (1xx) responses are only hints and are
// sent immediately, or never if the response is withheld.
func (r *Response) WriteHeader(status int) {
	switch {
	case r.rejectedBody:
	case !r.Silent():
		r.ignoredStatus = max(r.ignoredStatus, status)
	case status < 100 || status > 999:
		// Panic as net/http does, and do so before the response is stored.
		panic(fmt.Sprintf("invalid WriteHeader code %v", status))
	case status < http.StatusOK && status != http.StatusSwitchingProtocols:
		if !r.withheld {
			r.inner.WriteHeader(status)
		}
	case r.sent:
		r.begin()
		r.onLateStatus(status)
		r.inner.WriteHeader(status)
	default:
		r.status = status
		r.begin()
	}
}

// Silent reports whether the response has not started.
func (r *Response) Silent() bool { return r.written == nil && !r.hijacked }

// begin freezes the header. Any field set afterwards can only be a trailer.
func (r *Response) begin() {
	if r.written == nil {
		r.written = r.Header().Clone()
	}
}

// Write implements http.ResponseWriter.
func (r *Response) Write(b []byte) (int, error) {
	if r.hijacked {
		return 0, http.ErrHijacked
	}
	if r.sent {
		r.begin()
		return r.inner.Write(b)
	}
	if r.withheld && r.size+len(b) > BufferBytes {
		r.begin()
		r.size += len(b)
		return 0, errBufferFull
	}
	// The latest write is always held back, so that the response is recorded before it ends.
	if r.limit > 0 && r.buffered > r.limit && len(b) > 0 {
		r.digest = r.bodyDigest()
		r.passOn()
	}
	r.addStep(append([]byte{}, b...))
	if r.bodiless() && len(b) > 0 {
		r.rejectedBody = true
		return 0, http.ErrBodyNotAllowed
	}
	r.size, r.buffered = r.size+len(b), r.buffered+len(b)
	return len(b), nil
}

// passOn sends the buffer while the handler is still running.
func (r *Response) passOn() {
	r.sendWith(func(step []byte) {
		if len(step) == 0 {
			r.watchWrite(func() { r.sendStep(step) })
		}
		for piece := range slices.Chunk(step, pieceBytes) {
			r.watchWrite(func() { r.sendStep(piece) })
		}
	})
}

func (r *Response) addStep(step []byte) {
	r.begin()
	if r.sent {
		r.sendStep(step)
		return
	}
	if len(step) > 0 && !r.hasStarted() {
		close(r.started)
	}
	r.steps = append(r.steps, step)
}

func (r *Response) hasStarted() bool {
	select {
	case <-r.started:
		return true
	default:
		return false
	}
}

// MissingBytes returns how much the body lacks of its Content-Length, if the handler declared one.
func (r *Response) MissingBytes() (missing int, declared bool) {
	length, err := strconv.Atoi(r.written.Get("Content-Length"))
	if err != nil || r.bodiless() || r.hijacked {
		return 0, false
	}
	return length - r.size, true
}

// bodyDigest adds the buffer to the digest. Call it only once for the same buffer.
func (r *Response) bodyDigest() hash.Hash {
	digest := r.digest
	if digest == nil {
		digest = sha256.New()
	}
	for _, b := range r.steps {
		digest.Write(b)
	}
	return digest
}

// WriteString implements io.StringWriter.
func (r *Response) WriteString(s string) (int, error) { return r.Write([]byte(s)) }

// ReadFrom implements io.ReaderFrom.
func (r *Response) ReadFrom(from io.Reader) (int64, error) {
	n, err := io.Copy(struct{ io.Writer }{r}, from)
	if n > 0 {
		r.copyErr = cmp.Or(r.copyErr, err)
	}
	return n, err
}

// CopyError returns the error with which io.Copy has left the body unfinished, if any.
func (r *Response) CopyError() error { return r.copyErr }

// bodiless reports whether the status forbids a body.
func (r *Response) bodiless() bool {
	return r.status == http.StatusNoContent || r.status == http.StatusNotModified
}

// body returns the buffered part of the body that the caller will receive.
func (r *Response) body() []byte {
	if r.bodiless() {
		return nil
	}
	return bytes.Join(r.steps, nil)
}

// Send writes the buffered response to the underlying writer. It ignores write errors, which mean
// that the caller has disconnected.
func (r *Response) Send() {
	r.sendWith(r.sendStep)
	r.sent = true
}

func (r *Response) sendWith(sendStep func([]byte)) {
	if r.written == nil {
		return // the handler wrote nothing, or hijacked the connection
	}
	if !r.headSent {
		r.headSent = true
		header := r.Header()
		defer apply(header, difference(r.written, header))
		replace(header, r.written)
		if r.status != 0 {
			r.inner.WriteHeader(r.status)
		}
	}
	for _, b := range r.steps {
		sendStep(b)
	}
	r.steps, r.buffered = nil, 0
}

func (r *Response) sendStep(b []byte) {
	if b == nil {
		_ = http.NewResponseController(r.inner).Flush()
		return
	}
	_, _ = r.inner.Write(b)
}

// Drop discards the buffered response so that a different one can be sent.
func (r *Response) Drop() { replace(r.Header(), r.before) }

func replace(h, with http.Header) {
	clear(h)
	maps.Copy(h, with)
}

// difference returns the changes between two headers, from and to. In the result, a deleted field
// has a nil value. An empty slice represents a field that is present but has no values, which stops
// net/http from adding that field.
func difference(from, to http.Header) http.Header {
	d := http.Header{}
	for name, values := range to {
		if was, ok := from[name]; !ok || !slices.Equal(was, values) {
			d[name] = append([]string{}, values...)
		}
	}
	for name := range from {
		if _, ok := to[name]; !ok {
			d[name] = nil
		}
	}
	return d
}

func apply(h, difference http.Header) {
	for name, values := range difference {
		if values == nil {
			delete(h, name)
		} else {
			h[name] = values
		}
	}
}
