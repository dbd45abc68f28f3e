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

// proposeIfSpace proposes a command unless it adds data while the disks are full, or too few
// voters have their files. A rejection goes to the reply function instead of the proposal's Reply.
func (q *requestHandler) proposeIfSpace(c *fsm.Command, p replica.Proposal, reply func(*kvoncev1.Response)) {
	full, lost := q.disks.ClusterFull(), q.disks.ClusterFilesLost()
	switch {
	case lost != nil && !continuesWithoutFiles(c):
		reply(q.rejection(lost))
	case full == nil || !addsData(c):
		q.replica.Propose(p)
	case c.Kind == fsm.ProcessBatch:
		// The whole batch is rejected. Duplicates in it succeed when the client sends them singly.
		q.rejectGrowth(diskFullResponse(full, kvoncev1.Code_INBOX_FULL), p, reply)
	case c.Kind == fsm.ImportItems && p.Request == nil: // An operator must see this, so the client must not retry.
		q.budgets.Disk.Add(1)
		reply(diskFullResponse(full, kvoncev1.Code_INBOX_FULL))
	case c.Inbox == nil:
		q.rejectGrowth(diskFullResponse(full, kvoncev1.Code_KEY_SPACE_FULL), p, reply)
	default:
		// Use a goroutine, because the lookup may wait for the archive.
		go q.proposeIfKnown(full, c.Inbox, p, reply)
	}
}

// proposeIfKnown proposes the delivery of a message only if the message is a duplicate or has been
// begun.
func (q *requestHandler) proposeIfKnown(full error, call *inbox.Call, p replica.Proposal, reply func(*kvoncev1.Response)) {
	var recorded, deadLettered bool
	err := q.replica.ReadArchive(q.replica.View(), func(view *fsm.State) error {
		_, recorded = view.Inbox().Get(call.Key)
		letter, ok := view.Inbox().DeadLetter(call.Key, call.Fingerprint)
		deadLettered = ok && !letter.Retried
		return nil
	})
	switch {
	case err != nil:
		reply(q.rejection(err))
	case recorded || deadLettered:
		q.replica.Propose(p)
	default:
		q.rejectGrowth(diskFullResponse(full, kvoncev1.Code_INBOX_FULL), p, reply)
	}
}

// diskFullResponse returns a rejection with the code of a full quota, which released clients know.
func diskFullResponse(full error, code kvoncev1.Code) *kvoncev1.Response {
	return &kvoncev1.Response{Code: code, Outcome: kvoncev1.Outcome_NOT_APPLIED, Message: full.Error()}
}

// rejectGrowth rejects a proposal with the given response. A registered client's write is cancelled,
// because an unresolved sequence number would hold back the client's later deletes and completions.
func (q *requestHandler) rejectGrowth(out *kvoncev1.Response, p replica.Proposal, reply func(*kvoncev1.Response)) {
	counted := func(out *kvoncev1.Response) {
		q.budgets.Disk.Add(1)
		reply(out)
	}
	if p.Request != nil {
		q.rejectByCancelling(out, p, counted)
		return
	}
	if out.Code == kvoncev1.Code_INBOX_FULL {
		out.Outcome = kvoncev1.Outcome_REFUSED // another attempt with the same key may still take effect
	}
	out.ClusterTimeMs = q.replica.View().Time()
	counted(out)
}

// addsData reports whether a command stores a value or delivers a message. An overwrite counts too,
// because it grows the log.
func addsData(c *fsm.Command) bool {
	ops := slices.Concat([]fsm.Op{c.Op}, c.Txn.Then, c.Txn.Else)
	stores := slices.ContainsFunc(ops, storesValue)
	switch {
	case c.Kind == fsm.ProcessBatch:
		return !c.IsBatchOf(inbox.Complete)
	case c.Inbox == nil:
		return stores || c.Kind == fsm.ImportItems
	case c.Inbox.Scope == inbox.ScopeHTTP: // The SDKs send an Idempotency-Key with every delete and refresh.
		return stores || !slices.ContainsFunc(ops, func(o fsm.Op) bool {
			return o.Kind == fsm.Delete || o.Kind == fsm.DeleteRange || o.Kind == fsm.Refresh
		})
	}
	return c.Inbox.Kind == inbox.Process || c.Inbox.Kind == inbox.Begin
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
