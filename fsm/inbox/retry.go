package inbox

// retry readmits a rejected message. It relies on the dead letter to prove that the message never
// took effect under any key. The message's record cannot prove that, because the record does not
// show redrives and may have expired.
func (d *decider) retry() Decision {
	letter, problem := d.deadLetter()
	if problem != nil {
		return reject(problem)
	}
	record, exists := d.inbox.record(&d.call.Key)
	switch {
	case letter.ReplacedBy != "" && letter.ReplacedBy == d.call.NewFingerprint:
		return respond(Response{Status: Changed})
	case letter.ReplacedBy != "":
		return reject(&Problem{KeyTaken, 0, DetailReplaced})
	case letter.Redrive != "":
		return reject(&Problem{KeyTaken, 0, DetailRedriven})
	case d.isBlockedBySibling(letter):
		return reject(&Problem{KeyTaken, 0, DetailSiblingRedriven})
	case !letter.retryable():
		return reject(&Problem{NotResolvable, 0, DetailNotRejected})
	case letter.unclaimed() && d.call.Kind == RetryCorrected:
		return reject(&Problem{NotResolvable, 0, DetailNotDelivered})
	case letter.unclaimed():
		return d.withdrawRejection(record)
	case exists && record.Fingerprint != letter.Fingerprint:
		return reject(&Problem{KeyTaken, 0, DetailKeyReused})
	case d.call.Kind == RetryCorrected:
		return d.replace(record, *letter)
	case exists && letter.Retried:
		return respond(responseFor(Changed, record))
	case exists && record.State != Dead:
		return reject(&Problem{NotResolvable, 0, DetailNotRejected})
	}
	next := *letter
	next.Retried = true
	return d.readmit(record, letter.Fingerprint, Change{letter: &next})
}

// isBlockedBySibling reports whether a retry could run an event twice, because another body of the
// key has been redriven. The repetition of an accepted Retry is not blocked.
func (d *decider) isBlockedBySibling(letter *DeadLetter) bool {
	isRejectedBody := letter.Reason != ReasonConflict && !letter.unclaimed()
	isRepetition := letter.Retried && d.call.Kind != RetryCorrected
	return isRejectedBody && !isRepetition && d.siblingRedriven()
}

// retryable reports whether the message was rejected without having had an effect.
func (d *DeadLetter) retryable() bool { return d.Reason == ReasonRejected || d.NeverSent }

// withdrawRejection undoes the rejection of a message that was never delivered. Its fingerprint is
// unknown, so no record can reserve the key for it.
func (d *decider) withdrawRejection(record *Record) Decision {
	change := Change{discard: &letterKey{Key: d.call.Key}}
	if record != nil && record.State == Dead && record.AnyFingerprint {
		change.deleteRecord = record
	}
	return respond(Response{Status: Changed}).with(change)
}

// replace admits a corrected body in place of the rejected message. Both are the same business
// event, so the same change closes every other way in which either could take effect: the rejected
// message's dead letter is marked as replaced, and a dead letter that the corrected body got for
// its key conflict as retried.
func (d *decider) replace(record *Record, letter DeadLetter) Decision {
	if record != nil && record.State != Dead && (record.State != Released || record.External) {
		return reject(&Problem{KeyTaken, 0, DetailRetried})
	}
	letter.ReplacedBy = d.call.NewFingerprint
	letter.Retried = false
	change := Change{letter: &letter}
	if conflict, ok := d.inbox.letters.Get(letterKey{d.call.Key, d.call.NewFingerprint}); ok {
		if conflict.Redrive != "" || conflict.Reason != ReasonConflict {
			return reject(&Problem{KeyTaken, 0, DetailCorrectionUsed})
		}
		next := *conflict
		next.Retried = true
		change.conflict = &next
	}
	return d.readmit(record, d.call.NewFingerprint, change)
}

// readmit replaces a dead or expired record with a record in state Released, which reserves the
// message key for the given fingerprint. The change holds the updated dead letters.
func (d *decider) readmit(record *Record, fingerprint string, change Change) Decision {
	next := &Record{
		Key:         d.call.Key,
		State:       Released,
		Fingerprint: fingerprint,
		Correlation: change.letter.Correlation,
		Fence:       d.nextFence(),
		Created:     d.at.Time,
		Since:       d.at.Time,
	}
	if record != nil {
		next.Attempts = record.Attempts
		next.Entity = record.Entity
		next.Sequence = record.Sequence
	}
	change.record = next
	change.fence = next.Fence
	change.letter.Serial = d.newSerial()
	if change.conflict != nil {
		change.conflict.Serial = change.letter.Serial
	}
	if problem := d.admit(record, next, &change, 0); problem != nil {
		return reject(problem)
	}
	return respond(responseFor(Changed, next)).with(change)
}

// finishRetry deletes the dead letter of a retried message that has completed. If the message
// became stale instead, it was never applied, so the dead letter is kept for the operator.
func (b *Inbox) finishRetry(r *Record) {
	if b.retried == 0 {
		return
	}
	key := letterKey{r.Key, r.Fingerprint}
	d, ok := b.letters.Get(key)
	if !ok || !d.Retried {
		return
	}
	if r.State == Completed {
		b.removeLetter(key)
		return
	}
	next := *d
	next.Retried = false
	b.setLetter(&next)
}
