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
func (d *decider) entityHolder(entity string, external bool) *Record {
	if entity == "" || !d.limits.TrackLeases {
		return nil
	}
	holder := d.unexpiredLease(entity, true)
	if holder == nil && external {
		return d.unexpiredLease(entity, false)
	}
	return holder
}

func (d *decider) unexpiredLease(entity string, external bool) *Record {
	if d.inbox.entityLeases.Len() == 0 {
		return nil
	}
	from := &Record{Key: Key{ConsumerKey: d.call.ConsumerKey}, Entity: entity, External: external, Lease: d.at.Time + 1}
	record, ok := d.inbox.entityLeases.Ceiling(from)
	if !ok || record.ConsumerKey != d.call.ConsumerKey || record.Entity != entity || record.External != external {
		return nil
	}
	return record
}

// lostEntity reports whether the record's lease has expired and another message of its entity has
// started since. Renewing the lease would then let the two overlap, or run out of order.
func (d *decider) lostEntity(record *Record) bool {
	if !d.limits.TrackLeases || d.at.Time < record.Lease {
		return false
	}
	return d.entityHolder(record.Entity, record.External) != nil || (record.External && d.isSuperseded(record))
}
