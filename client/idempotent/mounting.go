package idempotent

import (
	"net/http"
)

const lateErrorWarning = "status %d was written after the middleware had returned, so retries of this request " +
	"may get an empty 200; wrap the whole router, including its error handler, or use kvonce's adapter for it. " +
	"From now on, a handler of this service that writes nothing counts as failed"

// checkLateStatus examines a status that was written after the middleware had returned. After a
// panic, that is the work of an outer recovery handler, and the request has failed anyway.
func (r *run) checkLateStatus(status int) {
	if status >= http.StatusBadRequest && r.panicked == nil {
		r.request.WarnOnce(lateErrorWarning, status)
	}
}

// writesErrorsLate reports whether a handler of this service that wrote nothing may have failed.
func (h *handler) writesErrorsLate() bool { return h.options.HasWarned(lateErrorWarning) }
