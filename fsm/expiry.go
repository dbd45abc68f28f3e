package fsm

import (
	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/registry"
)

// expiringItem is an item of any kind that can expire. Items are removed in (deadline, kind, ID)
// order.
type expiringItem struct {
	registry.Due
	key string // set if Kind is kindKey
}

// nextDue returns the item with the earliest deadline. Ties are broken by kind: registry records
// first, then keys, then tokens, then inbox records. The inbox orders its own kinds.
func (s *State) nextDue() (next expiringItem, ok bool) {
	next.Due, ok = s.clients.NextDue(s.settings.limits())
	if k := s.keys.keys.Due(); k != "" && (!ok || k.Deadline() < next.Deadline) {
		next, ok = expiringItem{registry.Due{Deadline: k.Deadline(), Kind: kindKey}, k.Key()}, true
	}
	if end, found := s.access.rules.Due(); found && (!ok || end < next.Deadline) {
		next, ok = expiringItem{registry.Due{Deadline: end, Kind: kindAccess}, ""}, true
	}
	if deadline, found := s.inbox.NextDue(); found && (!ok || deadline < next.Deadline) {
		next, ok = expiringItem{registry.Due{Deadline: deadline, Kind: inbox.KindRecord}, ""}, true
	}
	return next, ok
}

// removeDue removes expired items, up to the RemovalsPerEntry setting. The rest are left for the
// next entry. All keys removed in one call share one revision.
func (s *State) removeDue() {
	defer s.inbox.TrimReadAhead()
	budget, inboxBytes := s.settings[RemovalsPerEntry], s.inbox.Bytes()
	for budget > 0 && !s.removedEnough(inboxBytes) {
		next, ok := s.nextDue()
		if !ok || next.Deadline > s.time {
			break
		}
		switch next.Kind {
		case kindKey:
			s.keys.remove(next.key)
		case kindAccess:
			s.access = newAccessState(s.access.rules.WithoutEnded(s.time))
		case inbox.KindRecord:
			next.Kind = s.inbox.DueKind()
			s.inbox.RemoveDue(s.time)
		default:
			s.clients.RemoveDue(next.Due, s.time)
			// Remove all of the client's ephemeral keys, even if that exceeds the removal budget.
			if next.Kind == registry.KindClient {
				budget -= min(budget-1, s.keys.removeOwned(next.ID))
			}
		}
		s.expired[next.Kind]++
		budget--
	}
	s.keys.keep(s.time, EventExpire)
	s.clients.DropExcess(s.settings.limits(), budget)
}

// Expiry is the number of items that expired for one reason.
type Expiry struct {
	Reason string
	Count  uint64
}

// Expired counts the items that expired since this State was created or loaded from a snapshot. The
// counters are not replicated, so they differ between nodes.
func (s *State) Expired() []Expiry {
	return []Expiry{
		{"client_idle", s.expired[registry.KindClient]},
		{"client_verdict_age", s.expired[registry.KindTombstone]},
		{"key_ttl", s.expired[kindKey]},
		{"message_retention", s.expired[inbox.KindRecord]},
		{"message_result_retention", s.expired[inbox.KindResult]},
		{"message_uncertain", s.expired[inbox.KindExternal]},
		{"message_entity_retention", s.expired[inbox.KindEntity]},
		{"dead_letter_retention", s.expired[inbox.KindDeadLetter]},
	}
}
