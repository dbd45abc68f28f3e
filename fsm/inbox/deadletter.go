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

// writeDeadLetter creates a dead letter, or counts another delivery of an existing one.
func (d *decider) writeDeadLetter(next DeadLetter, record *Record, response Response, change Change) Decision {
	if d.inbox.pinning {
		next.Entity = cmp.Or(d.call.Entity, record.entityOf(next.Fingerprint), next.Entity)
	}
	old, ok := d.inbox.letters.Get(letterKey{next.Key, next.Fingerprint})
	if ok {
		next = d.rejectedAgain(old, &next)
	} else if problem := d.admitLetter(&next, &change); problem != nil {
		return reject(problem)
	}
	if !ok || old.Retried || old.Reason != next.Reason {
		next.Serial = d.newSerial()
	}
	next.Original, next.Last = record.Fingerprint, d.at.Time
	next.Count++
	if d.call.Correlation != "" {
		next.Correlation = d.call.Correlation
	}
	if d.call.Reason != "" {
		next.Text = d.call.Reason
	}
	d.keepPayload(&next)
	response.WantsPayload = next.PayloadBytes == 0
	change.letter = &next
	return respond(response).with(change)
}

// admitLetter checks the quotas for a new dead letter, unless it takes the place of another.
func (d *decider) admitLetter(letter *DeadLetter, change *Change) *Problem {
	if change.discard != nil {
		return nil
	}
	if problem := d.checkLetterQuota(); problem != nil {
		return problem
	}
	return d.checkByteQuotas(letter.size()+uint64(len(d.call.Payload)), true)
}

// rejectedAgain returns a copy of the dead letter for a message that is dead-lettered again. If the
// reason has changed, the copy omits any earlier redrive, because that redrive does not resolve the
// new rejection. A replaced message keeps its reason, although it now conflicts with its
// correction. From feature level 4 so does a redriven one, which could otherwise be redriven twice.
func (d *decider) rejectedAgain(letter, fresh *DeadLetter) DeadLetter {
	next := *letter
	next.Entity = cmp.Or(fresh.Entity, letter.Entity)
	if letter.ReplacedBy != "" || (d.limits.TrackLeases && letter.Redrive != "" && fresh.Reason == ReasonConflict) {
		return next
	}
	next.Retried, next.NeverSent = false, fresh.NeverSent
	if next.Reason != fresh.Reason {
		next.Reason, next.Redriven, next.Redrive, next.RedrivenAt = fresh.Reason, "", "", 0
	}
	return next
}

// keepPayload stores a prefix of the call's payload in the dead letter, up to the size limit, unless the dead letter already
// has a payload.
func (d *decider) keepPayload(letter *DeadLetter) {
	if letter.PayloadBytes == 0 && d.call.PayloadBytes > 0 {
		kept := min(uint64(len(d.call.Payload)), d.limits.PayloadBytes)
		letter.Payload, letter.PayloadBytes = clone(d.call.Payload[:kept]), d.call.PayloadBytes
	}
}
