package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// audited wraps the reply function so that the request is also recorded in the audit log, provided
// that this node decides the request's outcome.
func (h *requestHandler) audited(
	c transport.Caller, r *kvoncev1.Request, reply replyFunc,
) replyFunc {
	if h.audit == nil {
		return reply
	}
	caller := h.callerEvent(c.Credentials) // Look up the user first, because the request may delete that user.
	return func(out *kvoncev1.Response) {
		for i, e := range h.auditEvents(r, out) {
			out := responseAt(out, i)
			e.User, e.Address = caller.User, caller.Address
			if r.GetWrite() != nil && decided(out) {
				e.ClientID = c.ClientID
			}
			e.Outcome, e.Code, e.Replayed = out.GetOutcome().String(), out.GetCode().String(), out.GetReplayed()
			if s := out.GetCommand().GetInbox().GetStatus(); s != 0 {
				e.Status = s.String()
			}
			h.audit.Add(e)
		}
		reply(out)
	}
}

// responseAt returns the response to message i of a batch. Any other response covers all the events
// of its request.
func responseAt(out *kvoncev1.Response, i int) *kvoncev1.Response {
	if batch := out.GetBatch(); i < len(batch) {
		return batch[i].Single(out)
	}
	return out
}

// decided reports whether the state machine ran a write. Only that proves that the caller knows the
// secret of the client whose ID it sent.
func decided(out *kvoncev1.Response) bool {
	outcome := out.GetOutcome()
	return out.GetIndex() != 0 && (outcome == kvoncev1.Outcome_APPLIED || outcome == kvoncev1.Outcome_NOT_APPLIED)
}

// callerEvent returns an audit event with the caller's user name and address.
func (h *requestHandler) callerEvent(creds access.Credentials) audit.Event {
	if creds.Local {
		return audit.Event{Address: "local"}
	}
	e := audit.Event{Address: creds.Address}
	view := h.replica.View()
	if u, ok := view.Access().UserOf(creds, view.Time()); ok {
		e.User = u.Name
	}
	return e
}

// auditEvents returns the audit events for a request. It covers operator and administrator actions,
// requests that failed authentication or authorization, and all writes if --audit-writes is set.
func (h *requestHandler) auditEvents(r *kvoncev1.Request, out *kvoncev1.Response) []audit.Event {
	if out.GetOutcome() == kvoncev1.Outcome_REFUSED && retryable(out.GetCode()) {
		return nil // another node or a later attempt decides the outcome
	}
	m := commandIn(r)
	denied := slices.Contains([]kvoncev1.Code{kvoncev1.Code_UNAUTHENTICATED, kvoncev1.Code_NOT_ALLOWED, kvoncev1.Code_WRONG_SECRET}, out.GetCode())
	switch {
	case m.GetImportItems() != nil:
		return []audit.Event{eventOfImport(m.GetImportItems(), out)}
	case r.GetRead().GetInbox().GetExport() != nil:
		return []audit.Event{eventOfExport(r.GetRead().GetInbox(), out)}
	// An import begins with a CheckImport read, so a denial of that read is audited as an import.
	case denied && r.GetRead().GetInbox().GetCheckImport() != nil:
		return []audit.Event{eventOfImport(&kvoncev1.ImportItems{Consumer: r.GetRead().GetInbox().GetConsumer()}, out)}
	case !denied && (m == nil || (!h.audit.Writes() && !m.Privileged())):
		return nil
	case m != nil:
		c, err := commandOf(m)
		if err != nil {
			return nil // the command is invalid
		}
		if denied && c.Kind == fsm.ProcessBatch { // One request must not flood the log.
			return []audit.Event{{Action: "batch", About: []string{quoteIfNeeded(callAt(&c, 0).Inbox.Name)}}}
		}
		return eventsOf(&c, out)
	case r.GetRead().GetClient() != nil:
		return []audit.Event{{Action: "clients show", About: []string{fmt.Sprint(r.GetRead().GetClient().GetId())}}}
	case r.GetRead().GetLocks() != nil:
		return []audit.Event{{Action: "locks"}}
	case r.GetRead() != nil:
		return []audit.Event{{Action: "read", About: namesIn([]access.Need{needOfRead(r.GetRead())})}}
	}
	return []audit.Event{{Action: "client"}}
}

// eventsOf returns the audit events for a command. Actions are named after the kvclient commands.
func eventsOf(c *fsm.Command, out *kvoncev1.Response) (list []audit.Event) {
	switch {
	case c.Kind == fsm.SetSettings:
		e := audit.Event{Action: "settings set"}
		for _, x := range c.Changes {
			e.About = append(e.About, fmt.Sprintf("%s=%d", fsm.SettingInfos()[x.Setting].Name, x.Value))
		}
		return []audit.Event{e}
	case c.Kind == fsm.SetAccess:
		for i := range c.Access {
			list = append(list, eventOfAccess(&c.Access[i]))
		}
		return list
	case c.Kind == fsm.ExpireClients:
		return []audit.Event{eventOfExpiry(c)}
	case c.Kind == fsm.ResetClockMark:
		return []audit.Event{{Action: "clock reset-mark"}}
	case c.Kind == fsm.ProcessBatch:
		for i := range c.Calls {
			list = append(list, eventOfMessage(callAt(c, i), responseAt(out, i)))
		}
		return list
	case c.Inbox != nil:
		return []audit.Event{eventOfMessage(c, out)}
	}
	return eventsOfWrite(c, out)
}

func eventOfAccess(c *access.Change) audit.Event {
	switch c.Verb {
	case access.SetRole:
		e := audit.Event{Action: "role set", About: []string{c.Role.Name}}
		for i := range c.Role.Grants {
			e.About = append(e.About, quoteIfNeeded(c.Role.Grants[i].String()))
		}
		return e
	case access.RemoveRole:
		return audit.Event{Action: "role delete", About: []string{c.Role.Name}}
	case access.SetUser:
		return audit.Event{Action: "user set", About: append([]string{c.User.Name}, c.User.Roles...)}
	case access.RemoveUser:
		return audit.Event{Action: "user delete", About: []string{c.User.Name}}
	case access.AddToken:
		return audit.Event{Action: "token create", About: []string{c.Token.User, c.Token.Hash.ID()}}
	case access.RemoveToken:
		return audit.Event{Action: "token delete", About: []string{c.Token.Hash.ID()}}
	case access.Enable:
		return audit.Event{Action: "auth enable"}
	}
	return audit.Event{Action: "auth disable"}
}

// eventOfCall returns the audit event for an inbox call. The event's About field starts with the
// consumer and the message key.
func eventOfCall(c *fsm.Command) audit.Event {
	x := c.Inbox
	e := audit.Event{Action: "message", About: []string{quoteIfNeeded(x.Name), quoteIfNeeded(x.Message)}}
	switch x.Kind {
	case inbox.Resolve:
		e.Action, e.About = "inbox resolve", append(e.About, kvoncev1.Resolve_Verdict(x.Verdict).String())
	case inbox.Redrive:
		e.Action, e.About = "inbox redrive", append(e.About, quoteIfNeeded(x.NewMessage))
	case inbox.Discard:
		e.Action = "inbox discard"
	case inbox.Retry:
		e.Action = "inbox retry"
	case inbox.RetryCorrected:
		e.Action, e.About = "inbox retry", append(e.About, fmt.Sprintf("new_fingerprint=%x", x.NewFingerprint))
	case inbox.Stop:
		e.Action = "inbox stop"
	case inbox.Unstop:
		e.Action = "inbox unstop"
	case inbox.Pause:
		e.Action, e.About = "inbox pause", e.About[:1]
	case inbox.Resume:
		e.Action, e.About = "inbox resume", e.About[:1]
	case inbox.PauseAll:
		e.Action, e.About = "inbox pause-all", nil
	case inbox.ResumeAll:
		e.Action, e.About = "inbox resume-all", nil
	case inbox.SetConsumer:
		e.Action, e.About = "inbox consumer", append(e.About[:1], declaredIn(x)...)
	default:
		// Skip the first required permission, which applies to the consumer.
		e.About = append(e.About, namesIn(needsOf(c)[1:])...)
	}
	return e
}

// declaredIn returns the values that a consumer declaration specifies, or "default" if the call
// resets them.
func declaredIn(x *inbox.Call) (list []string) {
	if !x.Declared {
		return []string{"default"}
	}
	add := func(name string, ms uint64) {
		if ms != 0 {
			list = append(list, fmt.Sprintf("%s=%d", name, ms))
		}
	}
	add("retention_ms", x.Periods.Retention)
	add("result_retention_ms", x.Periods.ResultRetention)
	add("redelivery_horizon_ms", x.Periods.Horizon)
	add("entity_retention_ms", x.Periods.EntityRetention)
	return list
}

// namesIn returns the sorted, distinct keys and consumers that the permissions apply to.
func namesIn(needs []access.Need) (names []string) {
	for _, n := range needs {
		name := quoteIfNeeded(n.Name)
		if n.Range {
			name += ".." + quoteIfNeeded(n.End)
		}
		if n.Space != 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// quoteIfNeeded returns name unchanged if it is valid UTF-8 and does not start with a quote.
// Otherwise it returns a Go string literal.
func quoteIfNeeded(name string) string {
	if utf8.ValidString(name) && !strings.HasPrefix(name, `"`) {
		return name
	}
	return strconv.Quote(name)
}

// recordAudit adds a cluster-wide operation to the audit log if this node decided the operation's
// outcome. The err argument is the error that was returned to the caller.
func (s *Service) recordAudit(ctx context.Context, err error, action string, about ...string) {
	h := s.started.Load()
	if h == nil || h.audit == nil || errors.Is(err, errNotReady) || status.Code(err) == codes.FailedPrecondition {
		return
	}
	e := h.callerEvent(transport.CredentialsOf(ctx))
	about = slices.DeleteFunc(about, func(name string) bool { return name == "" }) // drop omitted arguments
	e.Action, e.About, e.Outcome, e.Code = action, about, kvoncev1.Outcome_REFUSED.String(), kvoncev1.Code_NOT_ALLOWED.String()
	switch status.Code(err) {
	case codes.OK:
		e.Outcome, e.Code = kvoncev1.Outcome_APPLIED.String(), kvoncev1.Code_OK.String()
	case codes.PermissionDenied:
	case codes.Unauthenticated:
		e.Code = kvoncev1.Code_UNAUTHENTICATED.String()
	case codes.Aborted:
		e.Outcome, e.Code = kvoncev1.Outcome_NOT_APPLIED.String(), "REFUSED"
	default:
		e.Outcome, e.Code = kvoncev1.Outcome_UNKNOWN.String(), "UNANSWERED"
	}
	h.audit.Add(e)
}
