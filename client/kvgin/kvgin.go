// Package kvgin mounts the Idempotency-Key middleware of package sqlidempotent or idempotent in a Gin
// router. It is a module of its own, so that kvonce's other users do not depend on Gin.
package kvgin

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net/http"

	"github.com/gin-gonic/gin"

	"github.com/kvonce/kvonce/client/internal/gincontext"
)

// Wrapper is a sqlidempotent.Middleware or an idempotent.Middleware.
type Wrapper interface {
	Wrap(http.Handler) http.Handler
}

// Middleware runs the handlers that follow it inside keys.Wrap. Add it to a router, group or route
// after panic recovery, logging and authentication, which also run for a replay. Add middleware that
// writes responses after it, so that those responses are stored.
//
// A handler that calls c.Error and writes no response has failed, so its status is 500 unless it has
// set another error status. An outer middleware can still write the response to such an error, but
// that response is not stored.
//
// A request that matches no route bypasses keys, also if the router has a NoRoute handler.
//
// Pass c.Request.Context() to queries, and not c. In a transaction, database/sql reads the context
// from another goroutine, which races with Gin's reuse of c.
func Middleware(keys Wrapper) gin.HandlerFunc {
	protected := keys.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { chainOf(r).resume(w, r) }))
	return func(c *gin.Context) {
		if c.FullPath() != "" {
			(&chain{c: c}).runInside(protected)
		}
	}
}

// Context returns Gin's context to the middleware's Principal, Skip and other functions, which can
// then read what authentication has stored with c.Set. It returns nil outside [Middleware].
func Context(r *http.Request) *gin.Context {
	if ch := chainOf(r); ch != nil {
		return ch.c
	}
	return nil
}

// chain is the rest of one request's handlers.
type chain struct {
	c        *gin.Context
	returned bool // false after a replay, a rejection or a panic
	// finalStatus is set if the handlers sent their header without a body, as AbortWithStatus does.
	finalStatus int
}

type chainKey struct{}

func chainOf(r *http.Request) *chain {
	ch, _ := r.Context().Value(chainKey{}).(*chain)
	return ch
}

func (ch *chain) runInside(protected http.Handler) {
	c, original := ch.c, ch.c.Request
	request := original.WithContext(context.WithValue(original.Context(), chainKey{}, ch))
	c.Request = request
	restoreBoundBody(c)
	defer func() {
		if request.MultipartForm != nil {
			original.MultipartForm = request.MultipartForm // The server removes its temporary files.
		}
		if !ch.returned {
			c.Abort() // Gin would otherwise run the remaining handlers, unprotected.
		}
	}()
	protected.ServeHTTP(c.Writer, request)
	// An outer middleware must not change a status that was final. A body sends the header itself,
	// unless an outer middleware holds that body, in which case it may still change the header.
	if ch.finalStatus != 0 && ch.finalStatus == c.Writer.Status() {
		c.Writer.WriteHeaderNow()
	}
}

// restoreBoundBody undoes an earlier handler's ShouldBindBodyWith, unless it has also replaced the body.
func restoreBoundBody(c *gin.Context) {
	bound, ok := c.Value(gin.BodyBytesKey).([]byte)
	if !ok {
		return
	}
	body := bufio.NewReader(c.Request.Body)
	if _, err := body.Peek(1); err != nil {
		body.Reset(bytes.NewReader(bound))
	}
	c.Request.Body = io.NopCloser(body)
}

func (ch *chain) resume(w http.ResponseWriter, r *http.Request) {
	if _, bypassed := w.(gin.ResponseWriter); bypassed {
		ch.c.Request = r
		ch.c.Next()
	} else {
		ch.resumeBuffered(w, r)
	}
	ch.returned = true
}

func (ch *chain) resumeBuffered(w http.ResponseWriter, r *http.Request) {
	c, outer, request, earlierErrors := ch.c, ch.c.Writer, ch.c.Request, len(ch.c.Errors)
	defer func() { c.Writer, c.Request = outer, request }()
	enclosing, _ := c.Get(gincontext.MountedKey)
	defer c.Set(gincontext.MountedKey, enclosing)
	c.Set(gincontext.MountedKey, r.Context())
	inner := &writer{ResponseWriter: outer, to: w, status: outer.Status(), size: notWritten}
	c.Writer, c.Request = inner, r
	c.Next()
	if outer.Written() && !inner.Written() { // Engine.HandleContext has bypassed inner, so only the status is known.
		inner.Header().Del("Content-Length") // The stored body is empty.
		inner.status = outer.Status()
		inner.WriteHeaderNow()
	}
	if inner.Written() && !inner.hasBody {
		ch.finalStatus = inner.status
	}
	if !inner.Written() && len(c.Errors) > earlierErrors && inner.status < http.StatusBadRequest {
		inner.status = http.StatusInternalServerError
	}
	inner.WriteHeaderNow()
}
