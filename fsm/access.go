package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// accessState holds the access control rules and their digest. Empty rules add nothing to snapshots
// or digests, which preserves the format of feature level 1.
type accessState struct {
	rules *access.Rules // never nil; immutable, because copies of the state share it
	sum   uint64        // the hash of rules, or 0 if they are empty
}

func newAccessState(rules *access.Rules) accessState {
	r := accessState{rules: rules}
	if !rules.Empty() {
		r.sum = cow.Hash(kindAccess, r.Append(nil))
	}
	return r
}

// Append implements cow.Record.
func (r accessState) Append(b []byte) []byte { return r.rules.Append(b) }

func (s *State) loadAccess(b []byte) error {
	in := canon.NewReader(b)
	s.access = newAccessState(access.Decode(in))
	if s.access.rules.Empty() {
		in.Fail(canon.ErrNotCanonical)
	}
	return in.Done()
}

// Access returns the access control rules. The returned value is immutable.
func (s *State) Access() *access.Rules { return s.access.rules }

// accessFailures maps each error from changing the access rules to its Failure.
var accessFailures = [...]Failure{
	access.Invalid:         InvalidCommand,
	access.Unknown:         NameUnknown,
	access.Full:            AccessFull,
	access.NoAdministrator: NoAdministrator,
}

func grantsMonitor(c access.Change) bool {
	return slices.ContainsFunc(c.Role.Grants, func(g access.Grant) bool { return g.Permission == access.Monitor })
}

func (s *State) setAccess(changes []access.Change) *Response {
	if i := slices.IndexFunc(changes, grantsMonitor); i >= 0 && s.Level() < monitorLevel {
		// Older versions do not know this permission. Substitute an invalid grant, so that the
		// command fails as it does on those versions: at this change, unless an earlier change
		// fails first.
		changes[i].Role.Grants = []access.Grant{{}}
	}
	next, reason, detail := s.access.rules.With(s.time, changes)
	if reason != access.None {
		return failed(accessFailures[reason], 0, detail)
	}
	old := s.access
	s.scratch.oldAccess = &old
	s.access = newAccessState(next)
	return &Response{Succeeded: true}
}

// hasWrongKeyOwner reports whether a new Idempotency-Key would be recorded in the wrong namespace.
// With authentication enabled, each user has a separate namespace. Keys that were recorded in the
// shared namespace before authentication was enabled remain valid, but no new shared key is
// accepted. Once a node has applied the entry that enables authentication, it therefore knows every
// shared record that will ever exist, and can decide which namespace a key belongs to.
func (s *State) hasWrongKeyOwner(call *inbox.Call) bool {
	supportsUsers := s.Level() >= uint64(SetAccess.minLevel())
	if !supportsUsers || call.Scope != inbox.ScopeHTTP {
		return false
	}
	inCurrentNamespace := call.Owned() == s.access.rules.Enabled
	if inCurrentNamespace {
		return false
	}
	_, known := s.inbox.Get(call.Key)
	return !known
}
