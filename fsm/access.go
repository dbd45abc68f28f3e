package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/access"
	"github.com/kvonce/kvonce/internal/canon"
	"github.com/kvonce/kvonce/internal/cow"
)

// rights are the rules about who may do what, and their digest. Without any there are no bytes and no digest of them, as before feature
// level 2.
type rights struct {
	rules *access.Rules
	sum   uint64
}

func rightsOf(rules *access.Rules) rights {
	r := rights{rules: rules}
	if !rules.Empty() {
		r.sum = cow.Hash(kindAccess, r.Append(nil))
	}
	return r
}

// Append implements cow.Record.
func (r rights) Append(b []byte) []byte { return r.rules.Append(b) }

func (s *State) loadRights(b []byte) error {
	in := canon.NewReader(b)
	s.rights = rightsOf(access.Decode(in))
	if s.rights.rules.Empty() {
		in.Fail(canon.ErrNotCanonical)
	}
	return in.Done()
}

// Access returns who may do what. It never changes: a change makes another.
func (s *State) Access() *access.Rules { return s.rights.rules }

// accessFailures says how a change of the rules fails.
var accessFailures = [...]Failure{access.Invalid: InvalidCommand, access.Unknown: NameUnknown, access.Full: AccessFull, access.NoAdministrator: NoAdministrator}

// monitorLevel is the feature level that adds the monitor permission.
const monitorLevel = 3

func grantsMonitor(c access.Change) bool {
	return slices.ContainsFunc(c.Role.Grants, func(g access.Grant) bool { return g.Right == access.Monitor })
}

func (s *State) setAccess(changes []access.Change) *Answer {
	if i := slices.IndexFunc(changes, grantsMonitor); i >= 0 && s.Level() < monitorLevel {
		// Fail as older versions do: on an unknown permission, unless an earlier change fails first.
		changes[i].Role.Grants = []access.Grant{{}}
	}
	next, why, about := s.rights.rules.With(s.time, changes)
	if why != access.None {
		return failed(accessFailures[why], 0, about)
	}
	old := s.rights
	s.oldRights, s.rights = &old, rightsOf(next)
	return &Answer{Succeeded: true}
}

// misplaced tells whether an Idempotency-Key would be recorded for the wrong callers. While there are users, each has keys of its own; those
// that everybody shared before go on to count, but no new one joins them. So a node that knows of the change finds every record there will be,
// and can tell where a key belongs.
func (s *State) misplaced(c *inbox.Call) bool {
	if s.Level() < uint64(SetAccess.since()) || c.Scope != inbox.ScopeHTTP || c.Owned() == s.rights.rules.Enabled {
		return false
	}
	_, known := s.inbox.Get(c.Key)
	return !known
}
