package fsm

// maxConsumersPerEntry limits how many consumers share the inbox's removal budget in one entry.
// The consumers that are the furthest behind are chosen.
const maxConsumersPerEntry = 1024

// removeDueByKind removes up to the given number of expired items of each kind. The kinds that
// messages create have the scaled budget.
func (s *State) removeDueByKind(budget, scaled uint64) {
	s.removeWhileDue(budget, s.dueClient)
	left := s.removeWhileDue(budget, s.dueTombstone)
	s.clients.DropExcess(s.settings.limits(), left)
	s.removeWhileDue(scaled, s.dueKey)
	s.removeWhileDue(budget, s.dueToken)
	s.removeDueInTurns(scaled)
}

// removeDueInTurns divides the budget equally between the consumers that have expired items. Each
// consumer's items are removed in deadline order, which does not depend on what a node has
// archived. The log index chooses the first consumer, so that each one gets a turn even if the
// first uses up the entry's limit.
func (s *State) removeDueInTurns(budget uint64) {
	queue := s.inbox.DueConsumers(s.time, maxConsumersPerEntry)
	if len(queue) == 0 {
		return
	}
	first := s.index % uint64(len(queue))
	queue = append(queue[first:], queue[:first]...)
	removalsPerTurn := max(1, budget/uint64(len(queue)))
	inboxBytesBefore := s.inbox.Bytes()

	var removedInTurn uint64 // by the consumer at the front of the queue
	for len(queue) > 0 && budget > 0 && !s.removedEnough(inboxBytesBefore) {
		consumer := queue[0]
		maxItems := min(budget, removalsPerTurn-removedInTurn)
		removedBytes := inboxBytesBefore - s.inbox.Bytes()
		maxBytes := maxRemovedBytes - removedBytes
		kind, removed := s.inbox.RemoveDueRun(consumer, s.time, maxItems, maxBytes)
		if removed == 0 { // The consumer has no more expired items.
			queue = queue[1:]
			removedInTurn = 0
			continue
		}
		s.expired[kind] += removed
		budget -= removed
		removedInTurn += removed
		if removedInTurn == removalsPerTurn {
			queue = append(queue[1:], consumer)
			removedInTurn = 0
		}
	}
}
