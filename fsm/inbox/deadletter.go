package inbox

import "cmp"

// conflict dead-letters a message whose key belongs to a different message. An HTTP request is only
// rejected, because its sender receives the error directly and would not look for a dead letter.
func (d *decider) conflict(record *Record) Decision {
	if d.call.Scope == ScopeHTTP {
		return respond(responseFor(Conflict, record))
	}
	next := DeadLetter{Key: d.call.Key, Fingerprint: d.call.Fingerprint, Reason: ReasonConflict, First: d.at.Time}
	return d.writeDeadLetter(next, record, responseFor(Conflict, record), Change{})
}

// writeDeadLetter adds a dead letter to a change, or counts another delivery of an existing one.
// The record is that of the message which holds the key.
func (d *decider) writeDeadLetter(next DeadLetter, record *Record, response Response, change Change) Decision {
	if d.inbox.pinning {
		next.Entity = cmp.Or(d.call.Entity, record.entityOf(next.Fingerprint), next.Entity)
	}
	stored, exists := d.inbox.letters.Get(letterKey{next.Key, next.Fingerprint})
	if exists {
		next = d.rejectedAgain(stored, &next)
	} else if problem := d.admitLetter(&next, &change); problem != nil {
		return reject(problem)
	}
	// Another delivery alone keeps the serial number, so an operator's conditional call still
	// applies.
	isNewRejection := !exists || stored.Retried || stored.Reason != next.Reason
	if isNewRejection {
		next.Serial = d.newSerial()
	}
	next.Original = record.Fingerprint
	d.recordDelivery(&next)
	response.WantsPayload = next.PayloadBytes == 0
	change.letter = &next
	return respond(response).with(change)
}

// recordDelivery counts the call in a dead letter, and stores the details that the call carries.
func (d *decider) recordDelivery(letter *DeadLetter) {
	letter.Last = d.at.Time
	letter.Count++
	if d.call.Correlation != "" {
		letter.Correlation = d.call.Correlation
	}
	if d.call.Reason != "" {
		letter.Text = d.call.Reason
	}
	d.keepPayload(letter)
}

// admitLetter checks the quotas for a new dead letter, unless it takes the place of another.
func (d *decider) admitLetter(letter *DeadLetter, change *Change) *Problem {
	if change.discard != nil {
		return nil
	}
	if problem := d.checkLetterQuota(); problem != nil {
		return problem
	}
	const staysInMemory = true // Dead letters are never archived.
	return d.checkByteQuotas(letter.size()+uint64(len(d.call.Payload)), staysInMemory)
}

// rejectedAgain returns a copy of the dead letter for a message that is dead-lettered again. If the
// reason has changed, the copy omits any earlier redrive, because that redrive does not resolve the
// new rejection. A replaced message keeps its reason, although it now conflicts with its
// correction. From feature level 4 so does a redriven one, which could otherwise be redriven twice.
func (d *decider) rejectedAgain(stored, fresh *DeadLetter) DeadLetter {
	next := *stored
	next.Entity = cmp.Or(fresh.Entity, stored.Entity)
	isReplaced := stored.ReplacedBy != ""
	conflictsAfterRedrive := d.limits.TrackLeases && stored.Redrive != "" && fresh.Reason == ReasonConflict
	if isReplaced || conflictsAfterRedrive {
		return next
	}
	next.Retried = false
	next.NeverSent = fresh.NeverSent
	if next.Reason != fresh.Reason {
		next.Reason = fresh.Reason
		next.Redriven = ""
		next.Redrive = ""
		next.RedrivenAt = 0
	}
	return next
}

// keepPayload stores a prefix of the call's payload in a dead letter that has no payload yet.
func (d *decider) keepPayload(letter *DeadLetter) {
	if letter.PayloadBytes == 0 && d.call.PayloadBytes > 0 {
		kept := min(uint64(len(d.call.Payload)), d.limits.PayloadBytes)
		letter.Payload = clone(d.call.Payload[:kept])
		letter.PayloadBytes = d.call.PayloadBytes
	}
}
