package httponce

import (
	"context"
	"net/http"
	"runtime/debug"

	"github.com/kvonce/kvonce/client/internal/gincontext"
)

// PassOn calls next as if the middleware were not there.
func (r *Request) PassOn(next http.Handler) {
	if r.Body != nil {
		r.HTTP.Body = newBody(r.Body)
	}
	next.ServeHTTP(r.Writer, r.HTTP)
}

// Call runs next, and copies its changes back to the original request. This lets outer handlers see
// the route pattern and lets the server remove the temporary files of a parsed form, just as they
// would without the middleware.
func (r *Request) Call(ctx context.Context, next http.Handler, response *Response) (panicked any) {
	request := r.HTTP.WithContext(ctx)
	request.Body = newBody(r.Body)
	defer func() {
		*r.HTTP = *request.WithContext(r.HTTP.Context())
		// The server sees the panic only when it is rethrown, with a different stack.
		if panicked = recover(); panicked != nil && panicked != http.ErrAbortHandler {
			r.logger.Printf("idempotent: panic serving %s: %v\n%s", request.RemoteAddr, panicked, debug.Stack())
		}
	}()
	next.ServeHTTP(response.Writer(), request)
	return nil
}

type downstreamKey struct{}

// WithDownstreamKey sets the result of DownstreamKey. Both kinds of middleware use it, so that a
// handler keeps its key when its service moves from one to the other.
func WithDownstreamKey(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, downstreamKey{}, key)
}

// DownstreamKey returns the idempotency key for other systems, or "" if the request has no key.
func DownstreamKey(ctx context.Context) string {
	key, _ := gincontext.Value(ctx, downstreamKey{}).(string)
	return key
}
