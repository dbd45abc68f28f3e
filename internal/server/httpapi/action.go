package httpapi

import (
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These are the values of the action field, which specifies what a worker must do with its
// delivery. Package queueaction has the cases in which they must match Consumer.Handle.
const (
	actionAck        = "ack"
	actionRetry      = "retry"
	actionDeadLetter = "dead_letter"
)

// workerCalls are the inbox calls whose responses have an action.
var workerCalls = []string{"process", "process-batch", "begin", "extend", "complete", "abandon", "release"}

// workerCall returns the name of the worker call in the path, or "" for any other path. It does not
// use r.operation, because a request can be rejected before it is routed.
func (r *request) workerCall() string {
	rest, inInbox := strings.CutPrefix(idempotencykey.SentPath(r.URL), "/v1/inbox/")
	if name, _, _ := strings.Cut(rest, "/"); inInbox && slices.Contains(workerCalls, name) {
		return name
	}
	return ""
}

// successAction returns the action for a 200 response, or "" if there is none.
func (r *request) successAction(status kvoncev1.InboxResult_Status) string {
	call := r.workerCall()
	if call == "" {
		return ""
	}
	switch status {
	case kvoncev1.InboxResult_PROCESSED, kvoncev1.InboxResult_DUPLICATE, kvoncev1.InboxResult_DUPLICATE_RESULT_GONE:
		return actionAck
	case kvoncev1.InboxResult_DEAD:
		return actionDeadLetter
	case kvoncev1.InboxResult_GRANTED:
		if call == "begin" || call == "extend" {
			return "" // the worker still has to process the delivery
		}
	}
	return actionRetry
}

// errorAction returns the action for an error, or "" if there is none. A message may be removed
// from the broker's queue only if the inbox has recorded it, so the action is to retry even if the
// request is invalid.
func (r *request) errorAction(p *problem.Details) string {
	if r.workerCall() == "" {
		return ""
	}
	switch p.Code {
	case kvoncev1.InboxResult_STALE.String():
		return actionAck
	case kvoncev1.InboxResult_CONFLICT.String(), kvoncev1.InboxResult_DEAD.String():
		return actionDeadLetter
	}
	return actionRetry
}
