package fsm

import (
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// expiringItem is an item of any kind that can expire.
type expiringItem struct {
	registry.Due
	key string // set if Kind is kindKey
}

// nextDue returns the item with the earliest deadline. Ties are broken by kind: registry records
// first, then keys, then tokens, then inbox records. The inbox orders its own kinds.
func (s *State) nextDue() (next expiringItem, found bool) {
	consider := func(item expiringItem, ok bool) {
		earliest := !found || item.Deadline < next.Deadline
		if ok && earliest {
			next, found = item, true
		}
	}
	consider(s.dueClient())
	consider(s.dueTombstone())
	consider(s.dueKey())
	consider(s.dueToken())
	deadline, ok := s.inbox.NextDue()
	consider(expiringItem{Due: registry.Due{Deadline: deadline, Kind: inbox.KindRecord}}, ok)
	return next, found
}

// NextKeyOrClientDeadline returns the earliest cluster time at which a key or a client expires, in
// milliseconds. A client takes its ephemeral keys and locks with it. ok is false if there is no
// such time.
func (s *State) NextKeyOrClientDeadline() (deadline uint64, ok bool) {
	key, keyExpires := s.dueKey()
	client, clientExpires := s.dueClient()
	switch {
	case !clientExpires:
		return key.Deadline, keyExpires
	case !keyExpires:
		return client.Deadline, true
	}
	return min(key.Deadline, client.Deadline), true
}

func (s *State) dueClient() (expiringItem, bool) {
	due, ok := s.clients.NextClientDue()
	return expiringItem{Due: due}, ok
}

func (s *State) dueTombstone() (expiringItem, bool) {
	due, ok := s.clients.NextTombstoneDue(s.settings.limits())
	return expiringItem{Due: due}, ok
}

func (s *State) dueKey() (expiringItem, bool) {
	k := s.keys.keys.Due()
	if k == "" {
		return expiringItem{}, false
	}
	return expiringItem{registry.Due{Deadline: k.Deadline(), Kind: kindKey}, k.Key()}, true
}

func (s *State) dueToken() (expiringItem, bool) {
	end, ok := s.access.rules.Due()
	return expiringItem{Due: registry.Due{Deadline: end, Kind: kindAccess}}, ok
}

// scaledBudget returns how many expired keys and inbox records an entry may remove. Batches put
// many more messages into an entry, so the budget grows with their number to let expiry keep up.
func (s *State) scaledBudget(e *Entry) uint64 {
	const messagesPerBudget, maxBudget = 100, 100_000
	var messages uint64
	if s.Level() >= batchLevel {
		e.forEachInboxCall(atLevel(s.Level()), func([]byte) { messages++ })
	}
	if s.Level() >= importLevel {
		e.forEachImportedItem(func([]byte) { messages++ })
	}
	return min(s.settings[RemovalsPerEntry]*(1+messages/messagesPerBudget), maxBudget)
}

// removeDue removes expired items within the limit of the RemovalsPerEntry setting. The rest are
// left for the next entry. All keys removed in one call share one revision.
func (s *State) removeDue(e *Entry) {
	defer s.inbox.TrimReadAhead()
	budget := s.settings[RemovalsPerEntry]
	if s.Level() >= fairExpiryLevel {
		s.removeDueByKind(budget, s.scaledBudget(e))
	} else {
		s.removeDueByDeadline(budget)
	}
	s.keys.keep(s.time, EventExpire)
}

// removeDueByDeadline removes items of all kinds from one budget, in (deadline, kind, ID) order.
func (s *State) removeDueByDeadline(budget uint64) {
	inboxBytes := s.inbox.Bytes()
	left := s.removeWhileDue(budget, func() (expiringItem, bool) {
		next, ok := s.nextDue()
		return next, ok && !s.removedEnough(inboxBytes)
	})
	s.clients.DropExcess(s.settings.limits(), left)
}

// removeWhileDue removes the items that next returns until one is not due or the budget is used up.
// It returns the rest of the budget.
func (s *State) removeWhileDue(budget uint64, next func() (expiringItem, bool)) uint64 {
	for budget > 0 {
		item, ok := next()
		if !ok || item.Deadline > s.time {
			break
		}
		removals := s.remove(item)
		budget -= min(budget, removals)
	}
	return budget
}

// remove removes an expired item and returns the number of removals. A client takes all of its
// ephemeral keys with it, even if that exceeds the removal budget.
func (s *State) remove(item expiringItem) (removals uint64) {
	switch item.Kind {
	case kindKey:
		s.keys.remove(item.key)
	case kindAccess:
		s.access = newAccessState(s.access.rules.WithoutEnded(s.time))
	case inbox.KindRecord:
		item.Kind = s.inbox.DueKind()
		s.inbox.RemoveDue(s.time)
	default:
		s.clients.RemoveDue(item.Due, s.time)
		if item.Kind == registry.KindClient {
			removals = s.keys.removeOwned(item.ID)
		}
	}
	s.expired[item.Kind]++
	return removals + 1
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
