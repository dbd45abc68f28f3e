package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/registry"
)

// A command of a few bytes can read megabytes, so the size of an entry does not bound the size of
// its responses. The following limits bound the total response size per entry.
const (
	// Starting at budgetLevel, once an entry's responses total responseBudget bytes, its remaining
	// commands are rejected if they can return stored data. This affects replicated state, so it is
	// tied to a feature level.
	budgetLevel    = 3
	responseBudget = 16 * mib
	// At earlier levels every command must run, so large responses beyond dropThreshold are
	// dropped.
	dropThreshold = 32 * mib
	// smallResponse is the size up to which a response is never dropped, and is also kept decoded.
	smallResponse = 4 * kib
)

// rejectOverBudget rejects a command if the entry has no budget left for it, and reports whether it
// did. It decides without running the command, which would copy the data only to discard it.
func (a *applier) rejectOverBudget(command []byte) bool {
	if a.responseBytes < responseBudget || a.s.Level() < budgetLevel || !a.s.returnsData(command) {
		return false
	}
	a.add(registry.Decision{Code: registry.AnswersFull, Outcome: registry.Refused, Limit: responseBudget})
	a.results[len(a.results)-1].Retry = true
	return true
}

// rejectRequestOverBudget is like rejectOverBudget, but for a request of a registered client. As
// with every limit, duplicates are exempt: returning a stored response needs no new memory.
func (a *applier) rejectRequestOverBudget(g *Group, q *Request) bool {
	if q.Cancel || a.responseBytes < responseBudget {
		return false
	}
	fingerprint := func() registry.Fingerprint { return FingerprintOf(q.Salt, q.Command) }
	_, duplicate := a.s.clients.Stored(g.Client, g.Verifier, q.Seq, fingerprint)
	return !duplicate && a.rejectOverBudget(q.Command)
}

// returnsData reports whether the response to a command can contain stored values or results.
func (s *State) returnsData(command []byte) bool {
	defer s.resetCall()
	c, err := atLevel(s.Level()).decodeCommand(command, &s.reader, &s.call)
	reads := func(o Op) bool { return o.Kind == Get || o.Kind == ReadRange || o.Kind == JoinLock || o.Previous }
	return err == nil && (c.Inbox != nil || reads(c.Op) ||
		slices.ContainsFunc(c.Txn.Then, reads) || slices.ContainsFunc(c.Txn.Else, reads))
}

// charge counts a response against the entry's budget. For a large response it drops the decoded
// copy and, below budgetLevel, drops the response itself once dropThreshold is exceeded.
// deduplicated is true if the command came from a registered client or is an inbox call.
func (a *applier) charge(r *Result, deduplicated bool) {
	a.responseBytes += uint64(len(r.Bytes))
	if len(r.Bytes) <= smallResponse {
		return
	}
	r.decoded = nil
	if a.responseBytes > dropThreshold && a.s.Level() < budgetLevel {
		r.Code, r.Bytes, r.Retry = registry.AnswerGone, nil, deduplicated
	}
}
