package service

import (
	"bytes"
	"context"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/wire/tracecontext"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Process executes the transaction of an inbox "process" call exactly once per consumer and message
// key, and forwards the call to the leader if necessary. A retry gets the first response. The
// consumers of these calls are in a separate namespace from the consumers that users create.
// Because duplicates are never executed, Process retries across leader changes until it has a
// result or ctx is cancelled.
//
// The cluster records the result, even if it is a failure. A failure that is not recorded, such as
// a full inbox, has the outcome REFUSED, because a later attempt may still take effect.
func (s *Service) Process(ctx context.Context, r *kvoncev1.ProcessKeyedRequest) *kvoncev1.Response {
	r.Caller, r.Trace = callerTo(transport.CredentialsOf(ctx)), tracecontext.Of(ctx)
	return s.retry(ctx, func(ctx context.Context, h *requestHandler) *kvoncev1.Response {
		return h.processOrForward(ctx, r)
	})
}

func (h *requestHandler) processOrForward(ctx context.Context, r *kvoncev1.ProcessKeyedRequest) *kvoncev1.Response {
	if h.replica.Leads() == nil {
		return h.process(ctx, r)
	}
	// Stop waiting when the leader changes, because a frozen leader would never respond.
	ctx, cancel := h.replica.UntilNextLeader(ctx)
	defer cancel()
	out := forward(ctx, h.leaderForRequests(), h.remotes.Process, r)
	return h.clarifyLevelError(out, &kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: r.GetCall()}})
}

// process executes a write with an Idempotency-Key on this node. It rejects the write if this node
// is not the leader.
func (h *requestHandler) process(ctx context.Context, r *kvoncev1.ProcessKeyedRequest) *kvoncev1.Response {
	// Audit only the transaction; the consumer name is internal.
	command := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: r.GetCall().GetProcess().GetTxn()}}
	auditRequest := &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: command}}
	return await(ctx, func(reply replyFunc) {
		creds := credentialsFrom(r.GetCaller())
		reply = h.audited(transport.Caller{Credentials: creds}, auditRequest, reply)
		reply, err := h.takeShare(creds, auditRequest, h.traced("write", &r.Trace, h.timed("write", reply)))
		if err != nil {
			reply(h.rejection(err))
			return
		}
		h.startIdempotent(r, reply)
	})
}

func (h *requestHandler) startIdempotent(r *kvoncev1.ProcessKeyedRequest, reply replyFunc) {
	command, err := h.idempotentCommand(r)
	if err == nil {
		err = h.proposeIdempotent(r, &command, reply)
	}
	if err != nil {
		reply(h.rejection(err))
	}
}

// proposeIdempotent proposes the command built for a write with an Idempotency-Key.
func (h *requestHandler) proposeIdempotent(r *kvoncev1.ProcessKeyedRequest, command *fsm.Command, reply replyFunc) error {
	caller := transport.Caller{Credentials: credentialsFrom(r.GetCaller())}
	return h.proposeUnregistered(caller, command, r.GetTrace(), func(out *kvoncev1.Response) {
		if out.Outcome == kvoncev1.Outcome_NOT_APPLIED && out.GetCommand().GetInbox() == nil {
			out.Outcome = kvoncev1.Outcome_REFUSED // the failure was not recorded, so a retry may succeed
		}
		if out.GetCode() != accessChanged && out.GetCommand().GetInbox().GetStatus() != kvoncev1.InboxResult_CONFLICT {
			reply(out)
			return
		}
		go func() { // Use a goroutine, so that other replies do not wait for the archive read.
			if h.commandIsOutdated(r, command) {
				h.startIdempotent(r, reply)
			} else {
				reply(out)
			}
		}()
	})
}

// commandIsOutdated reports whether a write with an Idempotency-Key would now produce a different
// command. The command changes if authentication was enabled or disabled, which moves the key to a
// different namespace.
func (h *requestHandler) commandIsOutdated(r *kvoncev1.ProcessKeyedRequest, command *fsm.Command) bool {
	current, err := h.idempotentCommand(r)
	return err == nil && !bytes.Equal(current.Encode(), command.Encode())
}

// idempotentCommand builds the command for a write with an Idempotency-Key from the current state.
// It may read the archive.
func (h *requestHandler) idempotentCommand(r *kvoncev1.ProcessKeyedRequest) (c fsm.Command, err error) {
	err = h.replica.ReadArchive(h.replica.View(), func(view *fsm.State) (err error) {
		c, err = idempotentCommand(r, view)
		return err
	})
	return c, err
}

func idempotentCommand(r *kvoncev1.ProcessKeyedRequest, view *fsm.State) (c fsm.Command, err error) {
	if c, err = inboxCallOf(r.GetCall()); err != nil {
		return c, err
	}
	if c.Kind != fsm.Kind(inbox.Process) {
		return c, invalid("inbox", "must be a process call")
	}
	c.Inbox.Scope = inbox.ScopeHTTP
	if u, ok := view.Access().UserOf(credentialsFrom(r.GetCaller()), view.Time()); ok {
		scopeToUser(c.Inbox, u.Name, view)
	}
	if len(r.GetIdentity()) > 0 && !usesLegacyFingerprint(c.Inbox, view) {
		c.Inbox.Fingerprint = identityPrefix + string(r.GetIdentity())
	}
	return c, nil
}

// accessChanged is the code that the state machine returns if authentication was enabled or
// disabled after a call's namespace was chosen.
const accessChanged = kvoncev1.Code_NOT_READY

// scopeToUser moves a call into the user's own namespace, so that no user gets another user's
// response. The consumer name starts with the user name, which is empty in the shared namespace. A
// key that is already recorded stays in its namespace, even if authentication has been enabled or
// disabled since.
func scopeToUser(x *inbox.Call, user string, view *fsm.State) {
	userKey := x.Key
	userKey.Name = string(canon.AppendBytes(nil, user)) + x.Name[1:]
	_, inShared := view.Inbox().Get(x.Key)
	_, inUser := view.Inbox().Get(userKey)
	if inUser || (view.Access().Enabled && !inShared) {
		x.Key = userKey
	}
}

// identityPrefix marks a stored fingerprint as an identity hash. Without the prefix, an identity
// hash would be indistinguishable from a 0.1.0 fingerprint: they have the same length, and are
// equal for a typical request.
const identityPrefix = "identity "

// usesLegacyFingerprint reports whether an earlier attempt was stored at feature level 1, whose
// records have the request's fingerprint instead of its identity hash.
func usesLegacyFingerprint(x *inbox.Call, view *fsm.State) bool {
	r, known := view.Inbox().Get(x.Key)
	return known && r.Fingerprint == x.Fingerprint
}
