package service

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// admit validates a command before it is proposed. It rejects a command that needs a higher feature
// level, so that older versions never see that command in the log. It also rejects a command that
// the caller is not authorized to run, or that would disconnect nodes. Only the leader has the
// current state that these checks need, so other nodes report that they are not the leader.
func (h *requestHandler) admit(creds access.Credentials, command *fsm.Command) error {
	if err := h.replica.Leads(); err != nil {
		return err
	}
	view := h.replica.View()
	if err := h.checkLevelOf(view, command); err != nil {
		return h.asRetryableDuringStartup(err)
	}
	if view.Access().Enabled {
		if err := authorize(h.replica, view, creds, needsOf(command)...); err != nil {
			return err
		}
	}
	return cmp.Or(
		checkLockout(view, creds, command.Access),
		h.checkMemberCertificates(command),
		h.checkTLSFlag(command),
	)
}

// admitCommand is like admit, but also allows only one removal of a user or token to be in flight
// at a time. Two concurrent removals could each pass the lockout check by relying on credentials
// that the other removal deletes.
//
// Unless it returns an error, the caller must reply through the returned function, which lets the
// next removal start.
func (h *requestHandler) admitCommand(
	creds access.Credentials, command *fsm.Command, reply replyFunc,
) (replyFunc, error) {
	if err := h.admit(creds, command); err != nil {
		return reply, err
	}
	if !slices.ContainsFunc(command.Access, removesCredentials) {
		return reply, nil
	}
	if !h.removing.CompareAndSwap(false, true) {
		return reply, fmt.Errorf("another user or token is being deleted: %w", replica.ErrBusy)
	}
	// Check again, because another removal may have finished since the first check.
	if err := h.admit(creds, command); err != nil {
		h.removing.Store(false)
		return reply, err
	}
	return func(response *kvoncev1.Response) {
		h.removing.Store(false)
		reply(response)
	}, nil
}

func removesCredentials(change access.Change) bool {
	return change.Verb == access.RemoveToken || change.Verb == access.RemoveUser
}

// admission records what a command was admitted with. Callers take turns in the proposer, so a
// revocation can be acknowledged while the revoked user's writes are still queued.
type admission struct {
	caller access.Credentials
	rules  *access.Rules // Rules are immutable, so a change replaces the pointer.
	// command is in encoded form, which the proposal keeps in memory anyway.
	command []byte
}

// newAdmission must be called before admit, so that reauthorize notices a change of the rules
// between the two calls.
func (h *requestHandler) newAdmission(caller access.Credentials, command []byte) admission {
	return admission{caller: caller, rules: h.replica.View().Access(), command: command}
}

// reauthorize authorizes a queued command again if the access rules have changed since its
// admission.
func (h *requestHandler) reauthorize(admitted *admission) error {
	view := h.replica.View()
	if view.Access() == admitted.rules {
		return nil
	}
	command, err := fsm.DecodeCommand(admitted.command)
	if err != nil { // The state machine rejects such a command, so it needs no permission.
		return authorize(h.replica, view, admitted.caller)
	}
	return authorize(h.replica, view, admitted.caller, needsOf(&command)...)
}

// admitClient authenticates the caller of a request that needs no specific permission.
func (h *requestHandler) admitClient(creds access.Credentials) error {
	if err := h.replica.Leads(); err != nil {
		return err
	}
	return authorize(h.replica, h.replica.View(), creds)
}
