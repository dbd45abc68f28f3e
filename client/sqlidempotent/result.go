package sqlidempotent

import (
	"errors"
	"net/http"

	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// errNotApplied rolls back a request whose handler has told the caller so itself.
var errNotApplied = errors.New("the handler panicked, responded with an error status, or only redirected")

// resultToStore returns the stored form of the handler's response, or the reason to roll back.
func (r *run) resultToStore() ([]byte, error) {
	if err := r.checkResponse(); err != nil {
		return nil, err
	}
	if r.message.Key == "" && r.response.Size() <= httponce.BufferBytes {
		return nil, nil
	}
	if r.response.Size() <= sqlinbox.MaxResultBytes {
		if result := r.response.Record(sqlinbox.MaxResultBytes); len(result) <= sqlinbox.MaxResultBytes {
			return result, nil
		}
	}
	if r.KeyFunc != nil {
		return r.response.StatusOnly(), nil
	}
	return nil, r.rollBack(tooLarge, "the response has at least %d bytes, but the limit is 1 MiB with its header, "+
		"or 8 MiB without a key; respond with a link to the content, or Skip the route", r.response.Size())
}

// checkResponse returns nil if the handler has written a complete response that commits.
func (r *run) checkResponse() error {
	status, failsFrom := r.response.Status(), http.StatusBadRequest
	if r.commitsRejection.Load() {
		failsFrom = http.StatusInternalServerError
	}
	switch missing, _ := r.response.MissingBytes(); {
	case r.panicked != nil:
		return errNotApplied
	case r.response.Hijacked() || status == http.StatusSwitchingProtocols:
		return r.rollBack(unfinished, "the handler tried to take over the connection; Skip the route")
	case status >= failsFrom, isMoved(status) && !r.hasUsedTx():
		return errNotApplied
	case r.response.Silent():
		return r.rollBack(unfinished, "the handler wrote no response; write a status such as 204, and in Echo "+
			"or Gin, use kvonce's adapter or wrap the whole router")
	case r.response.IgnoredStatus() >= failsFrom: // as from an inner timeout or panic recovery
		return r.rollBack(unfinished, "status %d was written after status %d", r.response.IgnoredStatus(), status)
	case r.response.Size() > httponce.BufferBytes: // The middleware has cut it short.
	case r.response.CopyError() != nil:
		return r.rollBack(unfinished, "cannot read the source of the response's body: %v", r.response.CopyError())
	case missing != 0:
		return r.rollBack(unfinished, "the response's body does not match its Content-Length")
	}
	return nil
}

// isMoved reports a redirect that sends the request itself elsewhere, where it can have the same key.
// Handlers use 302 and 303 to lead to the result of their work.
func isMoved(status int) bool {
	return status == http.StatusMovedPermanently || status == http.StatusTemporaryRedirect ||
		status == http.StatusPermanentRedirect
}

func (r *run) hasUsedTx() bool { return r.usedTx.Load() || r.scope.Used() }

// warnIfTxUnused follows the handler's return, when its router has set the request's pattern.
func (r *run) warnIfTxUnused(err error) {
	if !r.hasUsedTx() && (r.timedOut || (err == nil && r.response.Status() < http.StatusMultipleChoices)) {
		r.request.WarnOnceForRoute("the handler ran without using its transaction; unless it writes through Join " +
			"with the request's context, or through Tx, a retry can repeat its writes")
	}
}
