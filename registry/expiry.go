package registry

// Due identifies an item that expires. Items are removed in order of (Deadline, Kind, ID).
type Due struct {
	Deadline uint64
	Kind     byte
	ID       uint64
}

// NextDue returns the client or tombstone with the earliest deadline, which may be in the future.
func (r *Registry) NextDue(lim Limits) (Due, bool) {
	client, okClient := r.NextClientDue()
	tomb, okTomb := r.NextTombstoneDue(lim)
	switch {
	case okClient && (!okTomb || client.before(tomb)):
		return client, true
	case okTomb:
		return tomb, true
	}
	return Due{}, false
}

// NextClientDue is like NextDue, but ignores tombstones.
func (r *Registry) NextClientDue() (Due, bool) {
	c, ok := r.due.Min()
	return Due{c.time, KindClient, c.id}, ok
}

// NextTombstoneDue is like NextDue, but ignores clients.
func (r *Registry) NextTombstoneDue(lim Limits) (Due, bool) {
	t, ok := r.tombstonesByAge.Min()
	return Due{t.time + lim.TombstoneSpan, KindTombstone, t.id}, ok
}

// before reports whether item a is removed earlier than item b.
func (a Due) before(b Due) bool {
	switch {
	case a.Deadline != b.Deadline:
		return a.Deadline < b.Deadline
	case a.Kind != b.Kind:
		return a.Kind < b.Kind
	}
	return a.ID < b.ID
}

// RemoveDue removes the item that NextDue returned. A removed client leaves a tombstone.
func (r *Registry) RemoveDue(d Due, now uint64) {
	if d.Kind == KindClient {
		if c, ok := r.clients.Get(d.ID); ok {
			r.replaceWithTombstone(c, ReasonIdle, now)
		}
		return
	}
	r.dropTombstone(d.ID)
}

// DropExcess evicts the tombstones that exceed the limit, oldest first, and returns how many it
// evicted. The budget argument caps that number.
func (r *Registry) DropExcess(lim Limits, budget uint64) (dropped uint64) {
	for dropped < budget && uint64(r.tombstones.Len()) > lim.MaxTombstones {
		oldest, _ := r.tombstonesByAge.Min()
		r.dropTombstone(oldest.id)
		dropped++
	}
	return dropped
}

// Excess reports whether the number of tombstones exceeds the limit.
func (r *Registry) Excess(lim Limits) bool { return uint64(r.tombstones.Len()) > lim.MaxTombstones }

// replaceWithTombstone removes a client and adds a tombstone for it.
func (r *Registry) replaceWithTombstone(c *Client, reason Reason, now uint64) {
	t := &Tombstone{ID: c.ID, Verifier: c.Verifier, First: c.First, Reason: reason, Since: now}
	for _, a := range r.open(c).stored(Range{c.First, MaxSequence}) {
		if a.outcome == Applied {
			t.markApplied(a.seq)
		}
		if reason == ReasonRestored {
			t.responses = append(t.responses, *a)
		}
	}
	r.remove(c)
	r.tombstones.Set(t.ID, t)
	r.tombstonesByAge.Add(timedID{t.Since, t.ID})
}

func (t *Tombstone) markApplied(seq uint64) {
	i := seq - t.First
	for uint64(len(t.Applied)) <= i/8 {
		t.Applied = append(t.Applied, 0)
	}
	t.Applied[i/8] |= 1 << (i % 8)
}

// remove deletes a client and its stored responses. It leaves the client's verifier in the index.
func (r *Registry) remove(c *Client) {
	for _, a := range r.open(c).stored(Range{0, MaxSequence}) {
		r.responses.Delete(responseKey{a.client, a.seq})
		r.responseBytes -= a.size()
	}
	r.clients.Delete(c.ID)
	r.freeSlot(c)
	r.due.Remove(timedID{c.deadline(), c.ID})
}

func (r *Registry) dropTombstone(id uint64) {
	t, ok := r.tombstones.Delete(id)
	if !ok {
		return
	}
	r.tombstonesByAge.Remove(timedID{t.Since, id})
	r.verifiers.Remove(verifierRef{verifier: t.Verifier})
}

// Restore replaces all clients of a predecessor cluster with tombstones that keep the clients'
// stored responses. Existing tombstones are also marked with ReasonRestored, because the
// predecessor cluster may have continued from a log entry at which those clients had not yet
// expired. New clients get IDs above lastID.
func (r *Registry) Restore(now, lastID uint64) {
	r.tombstones.Copy().Scan(func(t *Tombstone) bool {
		ended := *t
		ended.Reason = ReasonRestored
		r.tombstones.Set(t.ID, &ended)
		return true
	})
	r.clients.Copy().Scan(func(c *Client) bool { r.replaceWithTombstone(c, ReasonRestored, now); return true })
	r.lastID = lastID
}
