// Package echo5 mounts the Idempotency-Key middleware in Echo 5. Copy this file into your service.
package echo5

import (
	"context"
	"net/http"

	"github.com/labstack/echo/v5"
)

type wrapper interface {
	Wrap(http.Handler) http.Handler
}

// chain is the rest of one request's handlers.
type chain struct {
	c    *echo.Context
	next echo.HandlerFunc
	err  error
}

type chainKey struct{}

// Middleware runs the handlers that follow it inside keys.Wrap. Unlike echo.WrapMiddleware, it also
// turns their errors into responses there. Add it with Use, after recovery and authentication.
func Middleware(keys wrapper) echo.MiddlewareFunc {
	protected := keys.Wrap(http.HandlerFunc(resume))
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c *echo.Context) error {
			if c.Path() == "" { // No route matches.
				return next(c)
			}
			ch := &chain{c: c, next: next}
			r := c.Request().WithContext(context.WithValue(c.Request().Context(), chainKey{}, ch))
			r.Pattern = "" // otherwise all paths of a route can share one scope for keys
			protected.ServeHTTP(c.Response(), r)
			return ch.err
		}
	}
}

// Context lets Principal read what authentication has stored with c.Set.
func Context(r *http.Request) *echo.Context { return r.Context().Value(chainKey{}).(*chain).c }

func resume(w http.ResponseWriter, r *http.Request) {
	ch := r.Context().Value(chainKey{}).(*chain)
	c, response, original := ch.c, ch.c.Response(), ch.c.Request()
	r.Pattern = original.Pattern
	c.SetRequest(r)
	defer func() { original.MultipartForm = r.MultipartForm }() // The server removes its temporary files.

	if w == response { // The request bypasses the middleware, as a GET does.
		ch.err = ch.next(c)
		return
	}
	defer c.SetRequest(original)
	defer c.SetResponse(response)
	c.SetResponse(echo.NewResponse(w, c.Logger()))
	if err := ch.next(c); err != nil {
		c.Echo().HTTPErrorHandler(c, err)
	}
}
