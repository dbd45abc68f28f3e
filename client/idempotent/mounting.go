package idempotent

import (
	"net/http"
	"sync"
	"weak"

	"github.com/kvonce/kvonce/client"
)

// mistake identifies a warning about the configuration of a service.
type mistake struct {
	client          weak.Pointer[client.Client]
	service, format string
}

// mistakes is the set of mistakes that have been logged. It is not a field of handler, because
// adapters such as echo.WrapMiddleware call Wrap for each request.
var mistakes sync.Map

func (h *handler) mistake(format string) mistake {
	return mistake{weak.Make(h.Client), h.Service, format}
}

// warnOnce logs a warning about the configuration, which would otherwise recur with every request.
func (h *handler) warnOnce(warn warnFunc, format string, args ...any) {
	if _, repeated := mistakes.LoadOrStore(h.mistake(format), true); !repeated {
		warn(format, args...)
	}
}

const lateErrorWarning = "status %d was written after the middleware had returned, so retries of this request " +
	"may get an empty 200; wrap the whole router, including its error handler. From now on, a handler of this " +
	"service that writes nothing counts as failed"

// checkLateStatus examines a status that was written after the middleware had returned. After a
// panic, that is the work of an outer recovery handler, and the request has failed anyway.
func (r *run) checkLateStatus(status int) {
	if status >= http.StatusBadRequest && r.panicked == nil {
		r.warnOnce(r.warn, lateErrorWarning, status)
	}
}

// writesErrorsLate reports whether a handler of this service that wrote nothing may have failed.
func (h *handler) writesErrorsLate() bool {
	_, seen := mistakes.Load(h.mistake(lateErrorWarning))
	return seen
}
