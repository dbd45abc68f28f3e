package fsm

import (
	"math"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// This file holds the remedies for a full client registry and a wrong clock, and the rules that
// keep every remedy usable while a quota is exhausted.
const (
	// MaxExpireClients is the maximum number of clients that one [ExpireClients] command names.
	MaxExpireClients = 1000
	// DetailRegistered accompanies InvalidCommand. It means that the command must be unregistered.
	DetailRegistered = "registered client"
)

// exemptFromQuotas reports whether commands of a kind ignore the quotas that other callers can
// exhaust. Each of these kinds requires the operate or administer permission.
func (s *State) exemptFromQuotas(k Kind) bool {
	switch k {
	case SetSettings, SetAccess, Kind(inbox.Resolve), Kind(inbox.Redrive), Kind(inbox.Retry),
		Kind(inbox.Pause), Kind(inbox.Resume), Kind(inbox.PauseAll), Kind(inbox.ResumeAll),
		Kind(inbox.Stop), Kind(inbox.Unstop), Kind(inbox.RetryCorrected):
		return s.Level() >= operatorLevel
	}
	return false
}

// limitsFor returns the registry's limits for a command. An operator's response is still bounded by
// its own client's quota.
func (a *applier) limitsFor(command []byte) registry.Limits {
	limits := a.limits
	if len(command) > 0 && a.state.exemptFromQuotas(Kind(command[0])) {
		limits.TotalResponseBytes = math.MaxUint64
	}
	return limits
}

// runRemedy runs an ExpireClients or ResetClockMark command. Both are idempotent and need no client
// slot. Their effects cannot be rolled back, so they must be unregistered: an unregistered command
// with a small, successful response is always kept.
func (s *State) runRemedy(c *Command) *Response {
	if s.scratch.caller != 0 {
		return failed(InvalidCommand, 0, DetailRegistered)
	}
	if c.Kind == ExpireClients {
		return s.expireClients(c.Clients)
	}
	return s.resetClockMark(c.Wall)
}

// expireClients expires clients as if their TTLs had passed, and skips IDs that are not registered.
// Like ordinary expiry, it stops once it has used up removals_per_entry. The first result counts
// the clients and reports whether any remain, and the second counts their ephemeral keys.
func (s *State) expireClients(ids []uint64) *Response {
	var clients, keys OpResult
	for _, id := range ids {
		if _, ok := s.clients.Client(id); !ok {
			continue
		}
		if clients.Deleted+keys.Deleted >= s.settings[RemovalsPerEntry] {
			clients.More = true
			break
		}
		s.clients.RemoveDue(registry.Due{Kind: registry.KindClient, ID: id}, s.time)
		clients.Deleted++
		keys.Deleted += s.keys.removeOwned(id)
	}
	s.keys.keep(s.time, EventExpire)
	return &Response{Succeeded: true, Ops: []OpResult{clients, keys}}
}

// resetClockMark lowers the highest wall time to a time that a quorum's clocks have confirmed. It
// changes nothing if the mark is within max_clock_skew_ms of that time. The first result holds the
// decrease in milliseconds, and the second the number of messages whose windows were closed.
func (s *State) resetClockMark(confirmed uint64) *Response {
	var lowered, closed OpResult
	confirmed = max(min(confirmed, inbox.MaxTime), s.entryWall)
	if skew := s.settings[MaxClockSkew]; s.wall > confirmed+skew {
		lowered.Number = int64(s.wall - confirmed)
		before := inbox.Moment{Time: s.time, Wall: s.wall}
		closed.Number = int64(s.inbox.LowerWall(before, confirmed, skew))
		s.wall = confirmed
		s.invalidateWallTimesAhead(confirmed, skew)
	}
	return &Response{Succeeded: true, Ops: []OpResult{lowered, closed}}
}
