package registry

import "cmp"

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
func (r *Registry) Register(at LogPosition, limits Limits, registration Registration) Decision {
	if owner, isKnown := r.verifiers.Get(verifierRef{verifier: registration.Verifier}); isKnown {
		return r.registerAgain(at, owner.id, registration)
	}
	if !registration.valid(limits) {
		return refused(Invalid)
	}
	rejection, needsReservedSlot := r.ordinarySlotsFull(limits, registration.User)
	maxReservedSlots := registration.Reserve
	reservedSlotIsFree := r.reservedSlots < maxReservedSlots
	if needsReservedSlot && !reservedSlotIsFree {
		rejection.RetryAfter = r.untilNextExpiry(at)
		return rejection
	}

	r.lastID++
	client := &Client{
		ID:         r.lastID,
		Verifier:   registration.Verifier,
		Name:       registration.Name,
		TTL:        cmp.Or(registration.TTL, limits.DefaultTTL),
		LastActive: at.Time,
		First:      1,
		Window:     limits.Window,
		Ordered:    registration.Ordered,
		Reserved:   needsReservedSlot,
		User:       registration.User,
		next:       1,
	}
	r.addClient(client)

	decision := done(at)
	decision.Client = client
	return decision
}

func (reg *Registration) valid(limits Limits) bool {
	nameTooLong := len(reg.Name) > MaxNameBytes || len(reg.User) > MaxNameBytes
	ttlOutOfRange := reg.TTL != 0 && (reg.TTL < limits.MinTTL || reg.TTL > limits.MaxTTL)
	return !nameTooLong && !ttlOutOfRange
}

func (r *Registry) addClient(client *Client) {
	r.clients.Set(client.ID, client)
	r.occupySlot(client)
	r.clientsByDeadline.Add(timedID{client.deadline(), client.ID})
	r.verifiers.Add(verifierRef{client.Verifier, client.ID})
}

// registerAgain decides a registration whose verifier belongs to the client or tombstone with the
// given ID.
func (r *Registry) registerAgain(at LogPosition, id uint64, registration Registration) Decision {
	client, isRegistered := r.clients.Get(id)
	if !isRegistered || !registration.isRetryFor(client) {
		return refused(VerifierUsed)
	}
	open := r.open(client)
	open.recordActivity(at)
	open.End()

	decision := done(at)
	decision.Replayed = true
	decision.Client = open.saved
	return decision
}

// isRetryFor reports whether this can be a retry of the registration that created the client. A
// client that has sent a request already knows its ID, and so has no reason to retry.
func (reg *Registration) isRetryFor(client *Client) bool {
	hasSentRequests := client.First != 1 || client.responses > 0
	sameTTL := reg.TTL == 0 || reg.TTL == client.TTL
	sameOptions := reg.Name == client.Name && reg.Ordered == client.Ordered && sameTTL
	return sameOptions && !hasSentRequests
}

// untilNextExpiry returns the cluster time that must pass before an expiry can free a slot.
func (r *Registry) untilNextExpiry(at LogPosition) uint64 {
	earliest, ok := r.clientsByDeadline.Min()
	if !ok || earliest.time < at.Time {
		return 0
	}
	return earliest.time - at.Time
}

// Close unregisters a client. The argument named first is the client's first outstanding sequence
// number, and unresolved reports that the client does not know the outcome of some request.
//
// Close leaves a tombstone if unresolved is true, or if the client has stored responses at or above
// that number. Otherwise it leaves no record. Even without a record, a delayed request cannot be
// executed, because client IDs are never reused.
func (r *Registry) Close(at LogPosition, id uint64, verifier Verifier, first uint64, unresolved bool) Decision {
	if !validSequence(first) {
		return refused(Invalid)
	}
	open, rejection := r.Open(id, verifier)
	if open == nil {
		if rejection.Code == Expired { // The client is already gone, so this close changes nothing.
			rejection.Outcome = NotApplied
		}
		return rejection
	}
	open.recordActivity(at)
	open.acknowledge(Progress{First: first})
	open.End()

	client := open.saved
	if client.responses > 0 || unresolved {
		r.replaceWithTombstone(client, ReasonClosed, at.Time)
	} else {
		r.removeClient(client)
		r.verifiers.Remove(verifierRef{verifier: client.Verifier})
	}
	return done(at)
}
