package service

import (
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxLockValueOnFullDisk is the size of the largest value with which a lock can be acquired on a
// full disk. Locks continue, because they may guard work that stores nothing here.
const maxLockValueOnFullDisk = 1 << 10

// handleGrowthOnFullDisk rejects a command that adds data, unless it delivers a known message.
func (h *requestHandler) handleGrowthOnFullDisk(
	diskFull error, command *fsm.Command, proposal replica.Proposal, reply replyFunc,
) {
	isUnregistered := proposal.Request == nil
	switch {
	case command.Kind == fsm.ProcessBatch:
		// The whole batch is rejected. Duplicates in it succeed when the client sends them singly.
		h.rejectGrowth(diskFullResponse(diskFull, kvoncev1.Code_INBOX_FULL), proposal, reply)
	case command.Kind == fsm.ImportItems && isUnregistered:
		// An operator must see this, so the outcome stays NOT_APPLIED, which the client does not
		// retry.
		h.budgets.Disk.Add(1)
		reply(diskFullResponse(diskFull, kvoncev1.Code_INBOX_FULL))
	case command.Inbox == nil:
		h.rejectGrowth(diskFullResponse(diskFull, kvoncev1.Code_KEY_SPACE_FULL), proposal, reply)
	default:
		// Use a goroutine, because the lookup may wait for the archive.
		go h.proposeIfKnown(diskFull, command.Inbox, proposal, reply)
	}
}

// proposeIfKnown proposes the delivery of a message only if the message is a duplicate or has been
// begun.
func (h *requestHandler) proposeIfKnown(diskFull error, call *inbox.Call, proposal replica.Proposal, reply replyFunc) {
	var recorded, deadLettered bool
	err := h.replica.ReadArchive(h.replica.View(), func(view *fsm.State) error {
		_, recorded = view.Inbox().Get(call.Key)
		letter, ok := view.Inbox().DeadLetter(call.Key, call.Fingerprint)
		deadLettered = ok && !letter.Retried
		return nil
	})
	switch {
	case err != nil:
		reply(h.rejection(err))
	case recorded || deadLettered:
		h.replica.Propose(proposal)
	default:
		h.rejectGrowth(diskFullResponse(diskFull, kvoncev1.Code_INBOX_FULL), proposal, reply)
	}
}

// diskFullResponse returns a rejection with the code of a full quota, which released clients know.
func diskFullResponse(full error, code kvoncev1.Code) *kvoncev1.Response {
	return &kvoncev1.Response{Code: code, Outcome: kvoncev1.Outcome_NOT_APPLIED, Message: full.Error()}
}

// rejectGrowth rejects a proposal with the given response. A registered client's write is cancelled,
// because an unresolved sequence number would hold back the client's later deletes and completions.
func (h *requestHandler) rejectGrowth(rejection *kvoncev1.Response, proposal replica.Proposal, reply replyFunc) {
	counted := func(rejection *kvoncev1.Response) {
		h.budgets.Disk.Add(1)
		reply(rejection)
	}
	if proposal.Request != nil {
		h.rejectByCancelling(rejection, proposal, counted)
		return
	}
	if rejection.Code == kvoncev1.Code_INBOX_FULL {
		rejection.Outcome = kvoncev1.Outcome_REFUSED // another attempt with the same key may still take effect
	}
	rejection.ClusterTimeMs = h.replica.View().Time()
	counted(rejection)
}

// addsData reports whether a command stores a value or delivers a message. An overwrite counts too,
// because it grows the log.
func addsData(command *fsm.Command) bool {
	ops := slices.Concat([]fsm.Op{command.Op}, command.Txn.Then, command.Txn.Else)
	stores := slices.ContainsFunc(ops, storesValue)
	switch {
	case command.Kind == fsm.ProcessBatch:
		return !command.IsBatchOf(inbox.Complete)
	case command.Inbox == nil:
		return stores || command.Kind == fsm.ImportItems
	case command.Inbox.Scope == inbox.ScopeHTTP: // The SDKs send an Idempotency-Key with every delete and refresh.
		return stores || !slices.ContainsFunc(ops, func(o fsm.Op) bool {
			return o.Kind == fsm.Delete || o.Kind == fsm.DeleteRange || o.Kind == fsm.Refresh
		})
	}
	return command.Inbox.Kind == inbox.Process || command.Inbox.Kind == inbox.Begin
}

func storesValue(o fsm.Op) bool {
	switch o.Kind {
	case fsm.Put, fsm.PutEphemeral, fsm.PutKeepTTL, fsm.PutNext, fsm.Append, fsm.Increment, fsm.IncrementWithMin:
		return true
	}
	return len(o.Value) > maxLockValueOnFullDisk
}

// continuesWithoutFiles reports whether a command is accepted although it may not be durable. An
// operator may need a new token to save the data. Cluster time keeps running, so a worker that
// could not extend its lease would lose its message to a second worker.
func continuesWithoutFiles(c *fsm.Command) bool {
	return c.Access != nil || (c.Inbox != nil && c.Inbox.Kind == inbox.Extend)
}
