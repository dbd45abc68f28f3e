package inbox

// leasesEntity reports whether the record belongs in the entityLeases index.
func (r *Record) leasesEntity() bool { return r.State == InProgress && r.Entity != "" }

// leasedBefore orders the entityLeases index, so that one lookup finds an entity's unexpired lease
// however many expired ones it has.
func (r *Record) leasedBefore(o *Record) bool {
	switch {
	case r.ConsumerKey != o.ConsumerKey:
		return r.ConsumerKey.less(o.ConsumerKey)
	case r.Entity != o.Entity:
		return r.Entity < o.Entity
	case r.External != o.External:
		return o.External
	case r.Lease != o.Lease:
		return r.Lease < o.Lease
	}
	return r.Message < o.Message
}

// entityHolder returns the message whose unexpired lease keeps work on an entity from starting, or
// nil. Work within the cluster is ordered when it completes, but an external side effect cannot be
// taken back, so it must not overlap with any other work on its entity.
//
// Only a lease blocks. A released message may be queued in a worker behind the one that asks, so
// waiting for it could deadlock.
func (x *call) entityHolder(entity string, external bool) *Record {
	if entity == "" || !x.lim.TrackLeases {
		return nil
	}
	holder := x.unexpiredLease(entity, true)
	if holder == nil && external {
		return x.unexpiredLease(entity, false)
	}
	return holder
}

func (x *call) unexpiredLease(entity string, external bool) *Record {
	if x.b.entityLeases.Len() == 0 {
		return nil
	}
	from := &Record{Key: Key{ConsumerKey: x.ConsumerKey}, Entity: entity, External: external, Lease: x.at.Time + 1}
	r, ok := x.b.entityLeases.Ceiling(from)
	if !ok || r.ConsumerKey != x.ConsumerKey || r.Entity != entity || r.External != external {
		return nil
	}
	return r
}

// lostEntity reports whether r's lease has expired and another message of its entity has started
// since. Renewing the lease would then let the two overlap, or run out of order.
func (x *call) lostEntity(r *Record) bool {
	if !x.lim.TrackLeases || x.at.Time < r.Lease {
		return false
	}
	return x.entityHolder(r.Entity, r.External) != nil || (r.External && x.isSuperseded(r))
}
