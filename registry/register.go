package registry

// Registration is a request to register a client.
type Registration struct {
	Verifier Verifier
	// Name is a label for operators, at most MaxNameBytes long.
	Name string
	// TTL is the idle timeout in milliseconds of cluster time, or 0 for the default.
	TTL     uint64
	Ordered bool
	// User is the authenticated user, if any. It is at most MaxNameBytes long.
	User string
	// Reserve lets the client exceed the limits on the number of clients, provided that fewer than
	// this many clients already do.
	Reserve uint64
}

// Register creates a client. A retry of the same registration returns the existing client, provided
// that the client has sent no requests. A verifier that belongs to any other client or to a
// tombstone is rejected, because the sender has lost track of its own identity. Limits are checked
// last, so that changing a limit cannot cause the retry of a successful registration to be
// rejected.
func (r *Registry) Register(at Stamp, lim Limits, reg Registration) Decision {
	if ref, ok := r.verifiers.Get(verifierRef{verifier: reg.Verifier}); ok {
		return r.registerAgain(at, ref.id, reg)
	}
	if max(len(reg.Name), len(reg.User)) > MaxNameBytes || reg.TTL != 0 && (reg.TTL < lim.MinTTL || reg.TTL > lim.MaxTTL) {
		return refused(Invalid)
	}
	d, full := r.ordinarySlotsFull(lim, reg.User)
	if full && r.reserved >= reg.Reserve {
		d.RetryAfter = r.untilNextExpiry(at)
		return d
	}
	r.lastID++
	c := &Client{ID: r.lastID, Verifier: reg.Verifier, Name: reg.Name, TTL: reg.TTL, LastActive: at.Time, First: 1,
		Window: lim.Window, Ordered: reg.Ordered, Reserved: full, User: reg.User, next: 1}
	if c.TTL == 0 {
		c.TTL = lim.DefaultTTL
	}
	r.clients.Set(c.ID, c)
	r.occupySlot(c)
	r.due.Add(timedID{c.deadline(), c.ID})
	r.verifiers.Add(verifierRef{c.Verifier, c.ID})
	return Decision{Code: Done, Outcome: Applied, Index: at.Index, Term: at.Term, Client: c}
}

func (r *Registry) registerAgain(at Stamp, id uint64, reg Registration) Decision {
	c, ok := r.clients.Get(id)
	same := ok && c.First == 1 && c.answers == 0 &&
		c.Name == reg.Name && c.Ordered == reg.Ordered && (reg.TTL == 0 || reg.TTL == c.TTL)
	if !same {
		return refused(VerifierUsed)
	}
	o := r.open(c)
	o.touch(at)
	o.End()
	c, _ = r.clients.Get(id)
	return Decision{Code: Done, Outcome: Applied, Replayed: true, Index: at.Index, Term: at.Term, Client: c}
}

func (r *Registry) untilNextExpiry(at Stamp) uint64 {
	next, ok := r.due.Min()
	if !ok || next.time < at.Time {
		return 0
	}
	return next.time - at.Time
}

// Close unregisters a client. The argument named first is the client's first outstanding sequence
// number. Close leaves a tombstone if unresolved is true, or if the client has stored responses at
// or above that number. Otherwise it leaves no record. Even without a record, a delayed request
// cannot be executed, because client IDs are never reused.
func (r *Registry) Close(at Stamp, id uint64, v Verifier, first uint64, unresolved bool) Decision {
	if first == 0 || first > MaxSequence {
		return refused(Invalid)
	}
	o, d := r.Open(id, v)
	if o == nil {
		if d.Code == Expired {
			d.Outcome = NotApplied
		}
		return d
	}
	o.touch(at)
	o.advance(Progress{First: first})
	o.End()
	c, _ := r.clients.Get(id)
	if c.answers > 0 || unresolved {
		r.replaceWithTombstone(c, ReasonClosed, at.Time)
	} else {
		r.remove(c)
		r.verifiers.Remove(verifierRef{verifier: c.Verifier})
	}
	return Decision{Code: Done, Outcome: Applied, Index: at.Index, Term: at.Term}
}
