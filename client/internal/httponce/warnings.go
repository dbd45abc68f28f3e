package httponce

import (
	"fmt"
	"log"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
)

// Warn logs a warning about the request. It omits the principal, which may be a credential.
func (r *Request) Warn(format string, args ...any) {
	r.logger.Printf("idempotent: %s: %s %.200s with key %.255q: %s",
		r.Service, r.method, r.path, r.Key, fmt.Sprintf(format, args...))
}

// mistake identifies a warning about the configuration of a service.
type mistake struct {
	store           any
	service, format string
}

// mistakes is the set of mistakes that have been logged. It is not a field of Options, because
// adapters such as echo.WrapMiddleware call Wrap for each request.
var mistakes sync.Map

// WarnOnce logs a warning about the configuration, which would otherwise recur with every request.
func (r *Request) WarnOnce(format string, args ...any) {
	if _, repeated := mistakes.LoadOrStore(mistake{r.Store, r.Service, format}, true); !repeated {
		r.Warn(format, args...)
	}
}

// maxRouteWarnings bounds the log, because a path without a pattern can have any number of forms.
const maxRouteWarnings = 1000

var (
	routeWarnings    atomic.Int64
	segmentWithDigit = regexp.MustCompile(`[^/]*\d[^/]*`)
)

// WarnOnceForRoute is like WarnOnce for each route. Call it only after the handler has returned.
func (r *Request) WarnOnceForRoute(warning string) {
	route := r.HTTP.Pattern
	// A missing or wildcard pattern can lead to another router, so derive the route from the path.
	if route == "" || strings.HasSuffix(route, "/") || strings.HasSuffix(route, "*") {
		route = segmentWithDigit.ReplaceAllString(r.path, "*")
	}
	key := mistake{r.Store, r.Service, fmt.Sprintf("%s %.200s: %s", r.method, route, warning)}
	if routeWarnings.Load() >= maxRouteWarnings {
		return
	}
	if _, repeated := mistakes.LoadOrStore(key, true); !repeated {
		routeWarnings.Add(1)
		r.Warn("%s", warning)
	}
}

// HasWarned reports whether WarnOnce has logged a warning with this format.
func (o *Options) HasWarned(format string) bool {
	_, seen := mistakes.Load(mistake{o.Store, o.Service, format})
	return seen
}

func errorLog(r *http.Request) *log.Logger {
	if server, ok := r.Context().Value(http.ServerContextKey).(*http.Server); ok && server.ErrorLog != nil {
		return server.ErrorLog
	}
	return log.Default()
}
