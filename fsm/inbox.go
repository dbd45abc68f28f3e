package fsm

import (
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

func isInboxCall(command []byte) bool { return len(command) > 0 && inbox.Kind(command[0]).Valid() }

// callLevel returns the feature level that the optional fields of an inbox call require.
func callLevel(c *inbox.Call) atLevel {
	if c != nil && (c.SequenceUnset || c.ElseBranch) {
		return intentLevel
	}
	if c != nil && (c.Alone || c.IfVersion != "") {
		return stopLevel
	}
	return 1
}

// inboxCall applies an inbox call. If the call completes a message, the message's transaction runs
// atomically with the call, so the record and the effects are committed or discarded together. The
// tooLarge argument is true if the command exceeds the size limit. Limits apply only to new work:
// lowering a limit must not make an already completed message appear unprocessed.
func (s *State) inboxCall(command *Command, tooLarge bool) *Response {
	call := command.Inbox
	if s.hasWrongKeyOwner(call) {
		return failed(AccessChanged, 0, "Idempotency-Key")
	}
	if s.keepsHorizons() {
		s.inbox.InheritHorizon(call)
	}
	if s.keepsRetentions() {
		s.inbox.InheritRetention(call, s.settings[InboxRetention])
	}
	limits := s.inboxLimitsFor(command.Kind)
	at := inbox.Moment{Time: s.time, Wall: s.wall, EntryWall: s.entryWall, Index: s.index}
	decision := &s.scratch.decision // It is pending until evaluation.Keep commits its change.
	*decision = s.inbox.Decide(at, &limits, call)
	switch {
	case decision.Problem != nil:
		return inboxFailure(decision.Problem)
	case !decision.Run:
		return s.respondWithoutRunning(decision)
	case tooLarge:
		return failed(CommandTooLarge, s.settings[MaxRequestBytes], "command")
	}

	response := s.runMessageTxn(decision, command, &limits)
	if response.Failure != NoFailure {
		recorded := s.recordFailure(decision, call, &limits, response)
		if !recorded {
			return response
		}
	}
	response.Inbox = &decision.Response
	return response
}

// inboxLimitsFor returns the limits that apply to an inbox call of the given kind.
func (s *State) inboxLimitsFor(kind Kind) inbox.Limits {
	limits := s.settings.inboxLimits()
	limits.TrackFailures = s.Level() >= retryLevel
	limits.TrackLeases = s.Level() >= stopLevel
	limits.DropEndedLeases = s.Level() >= endedLeaseLevel
	if s.exemptFromQuotas(kind) {
		limits.LiftQuotas()
	} else {
		s.addOptionalQuotas(&limits)
	}
	return limits
}

// respondWithoutRunning builds the response to a call whose transaction does not run. It replays
// the message's original response if that is still stored and fits the response size limit.
func (s *State) respondWithoutRunning(decision *inbox.Decision) *Response {
	response := &Response{Revision: s.keys.revision, Succeeded: decision.Succeeded}
	if decision.Stored != nil {
		if original, err := DecodeResponse(decision.Stored); err == nil {
			response = original
		}
	}
	duplicate := decision.Response.Status == inbox.Duplicate
	// A worker's completion always stores a response, even if its transaction is empty.
	resolvedByOperator := duplicate && len(decision.Stored) == 0
	decision.Response.Resolved = resolvedByOperator && s.Level() >= intentLevel
	response.Inbox = &decision.Response
	if duplicate && !s.fitsResponseLimit(response) {
		decision.Response.Status = inbox.DuplicateResultGone
		decision.Response.Result = nil
		decision.Response.Resolved = false
		return &Response{Revision: s.keys.revision, Succeeded: decision.Succeeded, Inbox: &decision.Response}
	}
	return response
}

// fitsResponseLimit reports whether a response is within the maximum response size.
func (s *State) fitsResponseLimit(response *Response) bool {
	limits := s.settings.limits()
	s.scratch.encoding = response.append(s.scratch.encoding[:0])
	return registry.ResponseOverhead+uint64(len(s.scratch.encoding)) <= limits.MaxResponse()
}

// runMessageTxn runs a message's transaction and stores the response in the message's record.
func (s *State) runMessageTxn(decision *inbox.Decision, command *Command, limits *inbox.Limits) *Response {
	call := command.Inbox
	sizeBefore := s.keys.keys.Size()
	response := s.txn(&command.Txn, s.scratch.messageResponse())
	response = s.enforceKeySpaceQuota(sizeBefore, response)
	if response.Failure != NoFailure {
		return response
	}
	response.Sources = s.sourcesOf(command, response.Succeeded)
	if call.ElseBranch && response.Succeeded {
		response.Succeeded = false
		decision.RecordFailed()
	}
	problem := decision.Ran(limits, call.Result, s.encodeResponse(response), response.Succeeded)
	if problem != nil && response.Sources != nil {
		// If the sources do not fit, record the completed work without them.
		response.Sources = nil
		problem = decision.Ran(limits, call.Result, s.encodeResponse(response), response.Succeeded)
	}
	if problem != nil {
		return inboxFailure(problem)
	}
	if decision.Response.Status == inbox.CompareFailed {
		// The message is not recorded, so its effects must be undone.
		s.keys.discard()
		response.Revision = s.keys.revision
		dropCreatedKeys(response.Ops)
	}
	return response
}

// recordFailure discards the transaction's effects, stores the failure as the permanent response,
// and reports whether it did so. It applies only to HTTP requests. An HTTP caller learns that the
// request was not applied, so a later retry must not run. A queue message, in contrast, is
// redelivered and may succeed on a later attempt.
func (s *State) recordFailure(decision *inbox.Decision, call *inbox.Call, limits *inbox.Limits, response *Response) bool {
	if call.Scope != inbox.ScopeHTTP {
		return false
	}
	problem := decision.Ran(limits, nil, s.encodeResponse(response), false)
	if problem != nil && response.Key != nil {
		// If the key does not fit, record the failure without it.
		response.Key = nil
		problem = decision.Ran(limits, nil, s.encodeResponse(response), false)
	}
	if problem != nil {
		return false
	}
	s.keys.discard()
	return decision.Response.Status != inbox.CompareFailed
}

func inboxFailure(p *inbox.Problem) *Response {
	return failed(InboxFailure+Failure(p.Code), p.Limit, p.Detail)
}
