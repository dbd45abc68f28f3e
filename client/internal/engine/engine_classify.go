package engine

import (
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// responseClass describes what the response to one attempt means for the whole request. The
// order of the values matters: those from appliedWithResponse on are final.
type responseClass uint8

const (
	// rejected: this attempt had no effect and may be retried.
	rejected responseClass = iota
	// nonRetryable: this attempt had no effect, and a retry would fail in the same way.
	nonRetryable
	// lost: the result of this attempt is unknown; a retry can determine it.
	lost
	// appliedWithResponse: the request was applied, and this is its response.
	appliedWithResponse
	// appliedResponseGone: the request was applied, but its response is no longer retained.
	appliedResponseGone
	// failed: the request was not applied and never will be.
	failed
	// expired: the registration expired before the request ran, so the request may be resent under
	// a new registration.
	expired
	// unknowable: the outcome is unknown, and no retry can determine it.
	unknowable
)

// final reports whether the request has a final result, or whether its result can never be
// determined.
func (c responseClass) final() bool { return c >= appliedWithResponse }

// classify interprets the response to a write, a cancellation or an unregistered command. If the
// response is not recognized, classify chooses the class that claims less certainty.
func classify(r *kvoncev1.Response) responseClass {
	switch r.GetOutcome() {
	case kvoncev1.Outcome_APPLIED:
		if r.GetCode() == kvoncev1.Code_OK && r.GetCommand() != nil {
			return appliedWithResponse
		}
		return appliedResponseGone
	case kvoncev1.Outcome_NOT_APPLIED:
		if r.GetCode() == kvoncev1.Code_CLIENT_EXPIRED {
			return expired
		}
		return failed
	case kvoncev1.Outcome_REFUSED:
		if isNonRetryable(r.GetCode()) {
			return nonRetryable
		}
		return rejected
	}
	if isUnknowable(r.GetCode()) {
		return unknowable
	}
	return lost
}

// isNonRetryable reports whether a rejection depends only on the request, the caller or the
// cluster's feature level.
func isNonRetryable(c kvoncev1.Code) bool {
	switch c {
	case kvoncev1.Code_INVALID_ARGUMENT, kvoncev1.Code_KEY_TOO_LONG, kvoncev1.Code_REQUEST_TOO_LARGE,
		kvoncev1.Code_INVALID, kvoncev1.Code_WRONG_SECRET, kvoncev1.Code_UNKNOWN_COMMAND:
		return true
	}
	return isAuthFailure(c)
}

// isAuthFailure reports whether authentication or authorization failed.
func isAuthFailure(c kvoncev1.Code) bool {
	return c == kvoncev1.Code_UNAUTHENTICATED || c == kvoncev1.Code_NOT_ALLOWED
}

// isUnknowable reports whether a code means that no retry can resolve an unknown outcome.
func isUnknowable(c kvoncev1.Code) bool {
	switch c {
	case kvoncev1.Code_STALE_SEQUENCE, kvoncev1.Code_SEQUENCE_REUSED, kvoncev1.Code_UNKNOWN_CLIENT,
		kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Code_WRONG_CLUSTER:
		return true
	}
	return false
}

// endsIdentity reports whether a code means that the client's registration is no longer usable.
func endsIdentity(c kvoncev1.Code) bool {
	switch c {
	case kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Code_UNKNOWN_CLIENT, kvoncev1.Code_WRONG_SECRET:
		return true
	}
	return false
}
