package registry

// Due identifies an item that expires. Items are removed in order of (Deadline, Kind, ID).
type Due struct {
	Deadline uint64
	Kind     byte
	ID       uint64
}

// NextClientDue returns the client with the earliest deadline, which may be in the future.
func (r *Registry) NextClientDue() (Due, bool) {
	earliest, ok := r.clientsByDeadline.Min()
	return Due{Deadline: earliest.time, Kind: KindClient, ID: earliest.id}, ok
}

// NextTombstoneDue is like NextClientDue, for tombstones.
func (r *Registry) NextTombstoneDue(limits Limits) (Due, bool) {
	oldest, ok := r.tombstonesByAge.Min()
	return Due{Deadline: oldest.time + limits.TombstoneRetention, Kind: KindTombstone, ID: oldest.id}, ok
}

// RemoveDue removes the item that NextClientDue or NextTombstoneDue returned. A removed client
// leaves a tombstone.
func (r *Registry) RemoveDue(due Due, now uint64) {
	if due.Kind != KindClient {
		r.dropTombstone(due.ID)
		return
	}
	if client, ok := r.clients.Get(due.ID); ok {
		r.replaceWithTombstone(client, ReasonIdle, now)
	}
}

// DropExcess evicts the tombstones that exceed the limit, oldest first, and returns how many it
// evicted. The budget argument caps that number.
func (r *Registry) DropExcess(limits Limits, budget uint64) (dropped uint64) {
	for dropped < budget && r.Excess(limits) {
		oldest, _ := r.tombstonesByAge.Min()
		r.dropTombstone(oldest.id)
		dropped++
	}
	return dropped
}

// Excess reports whether the number of tombstones exceeds the limit.
func (r *Registry) Excess(limits Limits) bool {
	return uint64(r.tombstones.Len()) > limits.MaxTombstones
}

// replaceWithTombstone removes a client, and records which of its unacknowledged requests took
// effect. The verifier stays in the index, where it now refers to the tombstone.
func (r *Registry) replaceWithTombstone(client *Client, reason Reason, now uint64) {
	tombstone := &Tombstone{ID: client.ID, Verifier: client.Verifier, First: client.First, Reason: reason, Since: now}
	for _, response := range r.responsesOf(client.ID, Range{client.First, MaxSequence}) {
		if response.outcome == Applied {
			tombstone.markApplied(response.seq)
		}
		if reason == ReasonRestored {
			tombstone.responses = append(tombstone.responses, *response)
		}
	}
	r.removeClient(client)
	r.tombstones.Set(tombstone.ID, tombstone)
	r.tombstonesByAge.Add(timedID{tombstone.Since, tombstone.ID})
}

// removeClient deletes a client and its stored responses. It leaves the verifier in the index.
func (r *Registry) removeClient(client *Client) {
	for _, response := range r.responsesOf(client.ID, Range{0, MaxSequence}) {
		r.responses.Delete(response.key())
		r.responseBytes -= response.size()
	}
	r.clients.Delete(client.ID)
	r.freeSlot(client)
	r.clientsByDeadline.Remove(timedID{client.deadline(), client.ID})
}

// dropTombstone deletes the last record of a client.
func (r *Registry) dropTombstone(id uint64) {
	tombstone, ok := r.tombstones.Delete(id)
	if !ok {
		return
	}
	r.tombstonesByAge.Remove(timedID{tombstone.Since, id})
	r.verifiers.Remove(verifierRef{verifier: tombstone.Verifier})
}

// Restore replaces all clients of a predecessor cluster with tombstones that keep the clients'
// stored responses. The predecessor is the cluster whose backup this one was restored from.
//
// Existing tombstones are also marked with ReasonRestored, so that [Tombstone.RecordedOutcome]
// never reports NotApplied for them. A recovered log can end with entries that were never
// committed. If one of those expired a client, the predecessor may have kept that client and
// applied more of its requests. New clients get IDs above lastID, which must be at least
// [Registry.LastID].
func (r *Registry) Restore(now, lastID uint64) {
	// Both scans read a copy, because they change the table.
	r.tombstones.Copy().Scan(func(tombstone *Tombstone) bool {
		restored := *tombstone
		restored.Reason = ReasonRestored
		r.tombstones.Set(restored.ID, &restored)
		return true
	})
	r.clients.Copy().Scan(func(client *Client) bool {
		r.replaceWithTombstone(client, ReasonRestored, now)
		return true
	})
	r.lastID = lastID
}
