package service

import (
	"errors"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// batchOf converts a batch from its wire form. The leader never edits a batch, because a retry must
// have the same fingerprint on every leader. One invalid message therefore rejects all of them.
func batchOf(m *kvoncev1.ProcessBatch) (fsm.Command, error) {
	n := len(m.GetMessages())
	if n == 0 || n > inboxlimits.BatchMessages {
		return fsm.Command{}, invalid("batch", "has %d messages, must have 1 to %d", n, inboxlimits.BatchMessages)
	}
	batch := fsm.Command{Kind: fsm.ProcessBatch, Calls: make([][]byte, n)}
	// The encodings share a buffer. It is as large as the request, which has the same fields.
	name := min(len(m.GetConsumer()), inboxlimits.ConsumerBytes) // A longer one is rejected below.
	x, buffer := new(inbox.Call), make([]byte, 0, m.SizeVT()+n*(name+8))
	for i, message := range m.GetMessages() {
		single := message.Call(m.GetConsumer())
		call, err := inboxCallInto(x, single)
		if single.GetKind() == nil {
			err = kindlessCallError(message)
		}
		if err != nil {
			return fsm.Command{}, fmt.Errorf("messages[%d]: %w", i, err)
		}
		batch.Calls[i] = call.Append(buffer)
		buffer = batch.Calls[i][len(batch.Calls[i]):]
	}
	return batch, nil
}

func kindlessCallError(m *kvoncev1.BatchMessage) error {
	if hasUnknownFields(m) {
		return unknownKind("call")
	}
	return invalid("call", "must be exactly one of process, begin and complete")
}

// onlyCompletes reports whether every message of a batch finishes work that has a grant.
func onlyCompletes(m *kvoncev1.ProcessBatch) bool {
	startsWork := func(message *kvoncev1.BatchMessage) bool { return message.GetComplete() == nil }
	return !slices.ContainsFunc(m.GetMessages(), startsWork)
}

// callAt returns a call of a batch that batchOf has built.
func callAt(batch *fsm.Command, i int) *fsm.Command {
	call, err := fsm.DecodeCommand(batch.Calls[i])
	if err != nil { // The call exceeds a limit of the encoding, so its transaction will not run.
		call.Inbox = new(inbox.DecodeCall(canon.NewReader(batch.Calls[i])))
	}
	return &call
}

// isDeniedBatch reports whether a batch lacks a permission. Such a batch must be cancelled. After a
// lost attempt, its client would otherwise wait for the permission with all of the other messages.
func isDeniedBatch(c *fsm.Command, err error) bool {
	_, denied := errors.AsType[*permissionError](err)
	return denied && c.Kind == fsm.ProcessBatch
}

// respondToBatch gives each message the response that it would have had as a single call.
func (h *requestHandler) respondToBatch(creds access.Credentials, r *fsm.Result) *kvoncev1.Response {
	a, err := r.Response()
	if err != nil {
		return responseTo(r)
	}
	responses, out := make([]*kvoncev1.BatchResponse, len(a.Batch)), new(kvoncev1.Response)
	for i, encoded := range a.Batch {
		if len(encoded) == 0 {
			responses[i] = &kvoncev1.BatchResponse{Code: kvoncev1.Code_NOT_RUN, Outcome: kvoncev1.Outcome_REFUSED,
				Message: messages[kvoncev1.Code_NOT_RUN]}
			continue
		}
		one := fsm.Result{Decision: r.Decision, Time: r.Time}
		one.Bytes = encoded
		h.respondInto(out, creds, &one)
		if out.Code != kvoncev1.Code_OK && out.Code != kvoncev1.Code_ANSWER_GONE {
			out.Outcome = kvoncev1.Outcome_NOT_APPLIED
		}
		responses[i] = &kvoncev1.BatchResponse{Code: out.Code, Outcome: out.Outcome, Message: out.Message,
			Limit: out.Limit, Paused: out.Paused, Quota: out.Quota, Key: out.Key, Command: out.GetCommand()}
	}
	return &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Replayed: r.Replayed,
		Index: r.Index, Term: r.Term, ClusterTimeMs: r.Time, Batch: responses,
		Result: &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{}}}
}
