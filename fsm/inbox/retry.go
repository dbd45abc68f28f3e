package inbox

// retry readmits a rejected message. It relies on the dead letter to prove that the message never
// took effect under any key. The message's record cannot prove that, because the record does not
// show redrives and may have expired.
func (x *call) retry() Decision {
	d, p := x.deadLetter()
	if p != nil {
		return reject(p)
	}
	r, exists := x.b.record(&x.Key)
	switch {
	case d.ReplacedBy != "" && d.ReplacedBy == x.NewFingerprint:
		return respond(Response{Status: Changed})
	case d.ReplacedBy != "":
		return reject(&Problem{KeyTaken, 0, DetailReplaced})
	case d.Redrive != "":
		return reject(&Problem{KeyTaken, 0, DetailRedriven})
	case d.Reason != ReasonConflict && !d.unclaimed() && (!d.Retried || x.Kind == RetryCorrected) && x.siblingRedriven():
		return reject(&Problem{KeyTaken, 0, DetailSiblingRedriven})
	case !d.retryable():
		return reject(&Problem{NotResolvable, 0, DetailNotRejected})
	case d.unclaimed() && x.Kind == RetryCorrected:
		return reject(&Problem{NotResolvable, 0, DetailNotDelivered})
	case d.unclaimed():
		return x.withdrawRejection(r)
	case exists && r.Fingerprint != d.Fingerprint:
		return reject(&Problem{KeyTaken, 0, DetailKeyReused})
	case x.Kind == RetryCorrected:
		return x.replace(r, *d)
	case exists && d.Retried:
		return respond(responseFor(Changed, r))
	case exists && r.State != Dead:
		return reject(&Problem{NotResolvable, 0, DetailNotRejected})
	}
	next := *d
	next.Retried = true
	return x.readmit(r, d.Fingerprint, Change{letter: &next})
}

// retryable reports whether the message was rejected without having had an effect.
func (d *DeadLetter) retryable() bool { return d.Reason == ReasonRejected || d.NeverSent }

// withdrawRejection undoes the rejection of a message that was never delivered. Its fingerprint is
// unknown, so no record can reserve the key for it.
func (x *call) withdrawRejection(r *Record) Decision {
	c := Change{discard: &letterKey{Key: x.Key}}
	if r != nil && r.State == Dead && r.AnyFingerprint {
		c.deleteRecord = r
	}
	return respond(Response{Status: Changed}).with(c)
}

// replace admits a corrected body in place of the rejected message d. Both are the same business
// event, so the same change closes every other way in which either could take effect: d is marked
// as replaced, and a dead letter that the corrected body got for its key conflict as retried.
func (x *call) replace(r *Record, d DeadLetter) Decision {
	if r != nil && r.State != Dead && (r.State != Released || r.External) {
		return reject(&Problem{KeyTaken, 0, DetailRetried})
	}
	d.ReplacedBy, d.Retried = x.NewFingerprint, false
	c := Change{letter: &d}
	if conflict, ok := x.b.letters.Get(letterKey{x.Key, x.NewFingerprint}); ok {
		if conflict.Redrive != "" || conflict.Reason != ReasonConflict {
			return reject(&Problem{KeyTaken, 0, DetailCorrectionUsed})
		}
		next := *conflict
		next.Retried, c.conflict = true, &next
	}
	return x.readmit(r, x.NewFingerprint, c)
}

// readmit replaces a dead or expired record with a record in state Released, which reserves the
// message key for the given fingerprint. The change c holds the updated dead letters.
func (x *call) readmit(r *Record, fingerprint string, c Change) Decision {
	next := &Record{Key: x.Key, State: Released, Fingerprint: fingerprint, Correlation: c.letter.Correlation,
		Fence: x.b.fence + 1, Created: x.at.Time, Since: x.at.Time}
	if r != nil {
		next.Attempts, next.Entity, next.Sequence = r.Attempts, r.Entity, r.Sequence
	}
	c.record, c.fence = next, next.Fence
	c.letter.Serial = x.newSerial()
	if c.conflict != nil {
		c.conflict.Serial = c.letter.Serial
	}
	if p := x.admit(r, next, &c, 0); p != nil {
		return reject(p)
	}
	return respond(responseFor(Changed, next)).with(c)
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
