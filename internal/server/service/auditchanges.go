package service

import (
	"cmp"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// changeKinds names the operations that can change a key. The names are part of the audit log.
var changeKinds = map[fsm.Kind]string{
	fsm.Put:              "put",
	fsm.PutEphemeral:     "put",
	fsm.PutKeepTTL:       "put",
	fsm.PutNext:          "put",
	fsm.Delete:           "delete",
	fsm.DeleteRange:      "delete_range",
	fsm.Increment:        "increment",
	fsm.IncrementWithMin: "increment",
	fsm.Append:           "append",
	fsm.Refresh:          "refresh",
	fsm.JoinLock:         "lock",
	fsm.TryLock:          "lock",
}

// eventsOfWrite returns the event for a key-value command, or none if its response proves that it
// succeeded without changing a key.
func eventsOfWrite(c *fsm.Command, out *kvoncev1.Response) []audit.Event {
	e := audit.Event{Action: "write", About: namesIn(needsOf(c))}
	if !hasOpResults(out) {
		return []audit.Event{e}
	}
	addChanges(&e, c, out.GetCommand())
	if len(e.Changes) == 0 {
		return nil
	}
	return []audit.Event{e}
}

// hasOpResults reports whether the response to a key-value command shows what its operations did.
// One with an Idempotency-Key also has an inbox status, and its duplicate has the original results.
func hasOpResults(out *kvoncev1.Response) bool {
	if out.GetCode() != kvoncev1.Code_OK {
		return false
	}
	keyed := out.GetCommand().GetInbox()
	status := keyed.GetStatus()
	return keyed == nil || status == kvoncev1.InboxResult_PROCESSED || status == kvoncev1.InboxResult_DUPLICATE
}

// eventOfMessage returns the event for an inbox call, with the changes of its transaction if this
// call committed it.
func eventOfMessage(c *fsm.Command, out *kvoncev1.Response) audit.Event {
	e := eventOfCall(c)
	result := out.GetCommand()
	if out.GetCode() == kvoncev1.Code_OK && result.GetInbox().GetStatus() == kvoncev1.InboxResult_PROCESSED {
		addChanges(&e, c, result)
	}
	return e
}

// addChanges adds the keys that a successful command changed, and the revision after the command.
func addChanges(e *audit.Event, c *fsm.Command, result *kvoncev1.CommandResult) {
	results := result.GetOps()
	for i, op := range opsThatRan(c, result) {
		onlyReads := needOf(&op).Permission == access.Read
		if onlyReads || (i < len(results) && foundNothing(op.Kind, results[i])) {
			continue
		}
		key := quoteIfNeeded(string(op.Key))
		if op.Kind == fsm.DeleteRange {
			key += ".." + quoteIfNeeded(string(op.End))
		}
		if op.Kind == fsm.PutNext && i < len(results) {
			key = quoteIfNeeded(string(results[i].GetKey()))
		}
		kind := cmp.Or(changeKinds[op.Kind], "other") // A new operation must not escape the log.
		e.Changes = append(e.Changes, audit.Change{Kind: kind, Key: key})
		e.Revision = result.GetRevision()
	}
}

func opsThatRan(c *fsm.Command, result *kvoncev1.CommandResult) []fsm.Op {
	if c.Inbox == nil && c.Kind != fsm.Transaction {
		return []fsm.Op{c.Op}
	}
	// Such a call sends a handler's else branch as Then, and its response reports a failed comparison.
	sentAsThen := c.Inbox != nil && c.Inbox.ElseBranch && len(result.GetOps()) == len(c.Txn.Then)
	if result.GetSucceeded() || sentAsThen {
		return c.Txn.Then
	}
	return c.Txn.Else
}

// foundNothing reports whether an operation that changes only existing keys found none.
func foundNothing(kind fsm.Kind, result *kvoncev1.OpResult) bool {
	switch kind {
	case fsm.Delete, fsm.DeleteRange:
		return result.GetDeleted() == 0
	case fsm.Refresh:
		return result.GetNumber() == 0
	}
	return false
}
