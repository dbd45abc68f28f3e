// Package queueaction specifies what a worker must do with its delivery after each response to an
// inbox call. The HTTP API and the Go client both decide that, and their tests share these cases.
package queueaction

import (
	"maps"
	"slices"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The actions have the names that the HTTP API gives them.
const (
	Ack        = "ack"
	Retry      = "retry"
	DeadLetter = "dead_letter"
	// None follows a grant, because the worker still has to process the delivery.
	None = ""
)

// fromLaterVersion is the number of a status, and of a code, that this version does not know.
const fromLaterVersion = 1000

// Calls lists the inbox calls of a worker.
var Calls = []string{"process", "begin", "extend", "complete", "release", "abandon"}

// Case is a response, and the action that must follow it.
type Case struct {
	Response *kvoncev1.Response
	Action   string
}

// Cases returns a call's case for every status, and for every combination of code and outcome.
func Cases(call string) []Case {
	var cases []Case
	for _, number := range append(slices.Collect(maps.Keys(kvoncev1.InboxResult_Status_name)), fromLaterVersion) {
		status := kvoncev1.InboxResult_Status(number)
		cases = append(cases, Case{Response: responseWith(status), Action: afterStatus(call, status)})
	}
	for _, number := range append(slices.Collect(maps.Keys(kvoncev1.Code_name)), fromLaterVersion) {
		code := kvoncev1.Code(number)
		if code == kvoncev1.Code_OK {
			continue
		}
		for outcome := range kvoncev1.Outcome_name {
			failure := &kvoncev1.Response{Code: code, Outcome: kvoncev1.Outcome(outcome)}
			cases = append(cases, Case{Response: failure, Action: Retry})
		}
	}
	return cases
}

func responseWith(status kvoncev1.InboxResult_Status) *kvoncev1.Response {
	result := &kvoncev1.CommandResult{Inbox: &kvoncev1.InboxResult{Status: status}}
	return &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED,
		Result: &kvoncev1.Response_Command{Command: result}}
}

// afterStatus removes a message from its queue only if the inbox has recorded it.
func afterStatus(call string, status kvoncev1.InboxResult_Status) string {
	switch status {
	case kvoncev1.InboxResult_PROCESSED, kvoncev1.InboxResult_DUPLICATE, kvoncev1.InboxResult_DUPLICATE_RESULT_GONE,
		kvoncev1.InboxResult_STALE:
		return Ack
	case kvoncev1.InboxResult_CONFLICT, kvoncev1.InboxResult_DEAD:
		return DeadLetter
	case kvoncev1.InboxResult_GRANTED:
		if call == "begin" || call == "extend" {
			return None
		}
	}
	return Retry
}
