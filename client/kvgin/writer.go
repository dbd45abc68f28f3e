package kvgin

import (
	"bufio"
	"net"
	"net/http"

	"github.com/gin-gonic/gin"
)

// notWritten is the Size of a response that has not begun.
const notWritten = -1

// writer writes to the middleware's buffer. Like Gin's own writer, which cannot be created outside
// Gin, it only notes a status until the response begins.
type writer struct {
	gin.ResponseWriter // only for Header, CloseNotify and Pusher
	to                 http.ResponseWriter
	status, size       int
	hasBody            bool // whether Write was called, even with no bytes
}

func (w *writer) Status() int                       { return w.status }
func (w *writer) Size() int                         { return w.size }
func (w *writer) Written() bool                     { return w.size != notWritten }
func (w *writer) Unwrap() http.ResponseWriter       { return w.to }
func (w *writer) WriteString(s string) (int, error) { return w.Write([]byte(s)) }

func (w *writer) WriteHeader(status int) {
	if w.Written() {
		w.to.WriteHeader(status) // A late error, as from an inner panic recovery, must roll back.
	} else if status > 0 {
		w.status = status
	}
}

func (w *writer) WriteHeaderNow() {
	if !w.Written() {
		w.size = 0
		w.to.WriteHeader(w.status)
	}
}

func (w *writer) Write(b []byte) (int, error) {
	w.WriteHeaderNow()
	w.hasBody = true
	n, err := w.to.Write(b)
	w.size += n
	return n, err
}

func (w *writer) Flush() {
	w.WriteHeaderNow()
	_ = http.NewResponseController(w.to).Flush() // Gin's Flush cannot report an error.
}

func (w *writer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	w.size = max(w.size, 0)
	return http.NewResponseController(w.to).Hijack()
}
