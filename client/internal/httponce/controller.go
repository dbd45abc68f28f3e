package httponce

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"time"
)

// controller implements the methods that http.ResponseController looks for. It buffers flushes
// and forwards everything else to the underlying writer.
type controller struct{ *Response }

// Unwrap returns the writer on which http.ResponseController calls its optional methods.
func (r *Response) Unwrap() http.ResponseWriter { return controller{r} }

func (c controller) underlying() *http.ResponseController {
	return http.NewResponseController(c.inner)
}

// SetReadDeadline forwards the call to the underlying writer.
func (c controller) SetReadDeadline(t time.Time) error { return c.underlying().SetReadDeadline(t) }

// SetWriteDeadline forwards the call to the underlying writer.
func (c controller) SetWriteDeadline(t time.Time) error { return c.underlying().SetWriteDeadline(t) }

// EnableFullDuplex forwards the call to the underlying writer.
func (c controller) EnableFullDuplex() error { return c.underlying().EnableFullDuplex() }

// FlushError sends nothing yet, because the response is buffered. It returns http.ErrNotSupported
// if the underlying writer cannot flush.
func (c controller) FlushError() error {
	if !canFlush(c.inner) {
		return http.ErrNotSupported
	}
	flusher{c.Response}.Flush()
	return nil
}

// canFlush reports whether w supports flushing. It unwraps w as http.ResponseController does.
func canFlush(w http.ResponseWriter) bool {
	for {
		switch x := w.(type) {
		case http.Flusher, interface{ FlushError() error }:
			return true
		case interface{ Unwrap() http.ResponseWriter }:
			w = x.Unwrap()
		default:
			return false
		}
	}
}

// Hijack hands the connection to the caller, which then writes the response itself.
func (c controller) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return hijacker{c.Response}.Hijack()
}

// flusher implements http.Flusher.
type flusher struct{ r *Response }

func (f flusher) Flush() {
	if !f.r.hijacked {
		f.r.addStep(flush)
	}
}

// hijacker implements http.Hijacker.
type hijacker struct{ r *Response }

func (h hijacker) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if h.r.withheld {
		h.r.hijacked = true
		return nil, nil, fmt.Errorf("cannot hijack a request that runs in a transaction: %w", http.ErrNotSupported)
	}
	conn, buffered, err := http.NewResponseController(h.r.inner).Hijack()
	h.r.hijacked = h.r.hijacked || err == nil
	return conn, buffered, err
}
