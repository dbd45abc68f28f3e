package inbox

// isSuperseded reports whether another message for the same entity was already applied with the
// same or a higher sequence number.
func (d *decider) isSuperseded(record *Record) bool {
	if record.Entity == "" {
		return false
	}
	last, exists := d.inbox.findEntity(record.ConsumerKey, record.Entity)
	return exists && record.Sequence <= last.Sequence && record.Message != last.Message
}

// markStale records that a message was superseded. A message that may have had an external side
// effect becomes uncertain instead.
func (d *decider) markStale(record, next *Record) Decision {
	if record != nil && record.External {
		return d.markUncertain(record)
	}
	applied, _ := d.inbox.findEntity(next.ConsumerKey, next.Entity)
	if d.call.SequenceUnset && applied.Sequence == 0 {
		return d.declineUnsequenced(next)
	}
	next.State = Stale
	change := Change{record: next}
	if problem := d.admit(record, next, &change, 0); problem != nil {
		return reject(problem)
	}
	response := responseFor(StaleMessage, next)
	response.SameSequence = applied.Sequence == next.Sequence
	return respond(response).with(change)
}

// declineUnsequenced reports a message as stale without recording that; see [Call.SequenceUnset].
// It releases the caller's grant, if there is one.
func (d *decider) declineUnsequenced(next *Record) Decision {
	decision := respond(Response{Status: StaleMessage, SameSequence: true})
	if d.call.Kind != Complete {
		return decision
	}
	next.State = Released
	next.releaseGrant()
	return decision.with(Change{record: next})
}

// advanceEntity adds to a change that the message is the last applied one of its entity. It does
// nothing if the entity already has a higher sequence number.
func (d *decider) advanceEntity(record *Record, change *Change) {
	if record.Entity == "" {
		return
	}
	last, exists := d.inbox.findEntity(record.ConsumerKey, record.Entity)
	if exists && last.Sequence > record.Sequence {
		return
	}
	change.entity = &Entity{record.ConsumerKey, record.Entity, record.Sequence, record.Message, d.at.Time}
}
