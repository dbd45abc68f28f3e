package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/registry"
)

// A command of a few bytes can read megabytes, so the size of an entry does not bound the size of
// its responses. The following limits bound the total response size per entry.
const (
	// From feature level budgetLevel on, once an entry's responses total responseBudget bytes, any
	// remaining command that can return stored data is rejected. This rule affects replicated
	// state, so it is tied to a feature level.
	responseBudget = 16 * mib
	// At feature levels below budgetLevel, every command must run. Instead, large responses are
	// dropped once an entry's responses exceed dropThreshold bytes.
	dropThreshold = 32 * mib
	// smallResponse is the maximum size of a small response. Small responses are never dropped, and
	// are also kept in decoded form.
	smallResponse = 4 * kib
)

// rejectOverBudget rejects a command if the entry's response budget is exhausted, and reports
// whether the command was rejected. It decides without running the command, because running it
// would copy the data only to discard it.
func (a *applier) rejectOverBudget(command []byte) bool {
	exhausted := a.responseBytes >= responseBudget && a.state.Level() >= budgetLevel
	if !exhausted || !a.state.returnsData(command) {
		return false
	}
	a.add(registry.Decision{Code: registry.AnswersFull, Outcome: registry.Refused, Limit: responseBudget})
	a.lastResult().Retry = true
	return true
}

// rejectRequestOverBudget is like rejectOverBudget, but for a request of a registered client. As
// with every limit, duplicates are exempt: returning a stored response needs no new memory.
func (a *applier) rejectRequestOverBudget(group *Group, request *Request) bool {
	if request.Cancel || a.responseBytes < responseBudget {
		return false
	}
	fingerprint := func() registry.Fingerprint { return FingerprintOf(request.Salt, request.Command) }
	if _, duplicate := a.state.clients.Stored(group.Client, group.Verifier, request.Seq, fingerprint); duplicate {
		return false
	}
	return a.rejectOverBudget(request.Command)
}

// returnsData reports whether the response to a command can contain stored values or results.
func (s *State) returnsData(encoded []byte) bool {
	defer s.scratch.resetCall()
	command, err := s.decode(encoded)
	if err != nil {
		return false
	}
	if command.Inbox != nil || command.Kind == ProcessBatch {
		return true // A duplicate message gets its stored response.
	}
	reads := func(o Op) bool {
		return o.Kind == Get || o.Kind == ReadRange || o.Kind == JoinLock || o.Kind == PutNext || o.Previous
	}
	return reads(command.Op) ||
		slices.ContainsFunc(command.Txn.Then, reads) ||
		slices.ContainsFunc(command.Txn.Else, reads)
}

// charge counts a response against the entry's budget. If the response is large, its decoded copy
// is dropped. Below budgetLevel, the large response itself is also dropped once the total exceeds
// dropThreshold. The deduplicated argument is true if the command came from a registered client or
// is an inbox call.
func (a *applier) charge(result *Result, deduplicated bool) {
	a.responseBytes += uint64(len(result.Bytes))
	if len(result.Bytes) <= smallResponse {
		return
	}
	result.decoded = nil
	if a.responseBytes > dropThreshold && a.state.Level() < budgetLevel {
		result.Code = registry.AnswerGone
		result.Bytes = nil
		result.Retry = deduplicated
	}
}
