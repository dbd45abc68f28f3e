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
	case d.Redrive != "":
		return reject(&Problem{KeyTaken, 0, DetailRedriven})
	case d.Reason != ReasonRejected:
		return reject(&Problem{NotResolvable, 0, DetailNotRejected})
	case exists && r.Fingerprint != d.Fingerprint:
		return reject(&Problem{KeyTaken, 0, DetailKeyReused})
	case exists && d.Retried:
		return respond(responseFor(Changed, r))
	case exists && r.State != Dead:
		return reject(&Problem{NotResolvable, 0, DetailNotRejected})
	}
	return x.readmit(r, *d)
}

// readmit replaces a dead or expired record with a record in state Released, which reserves the
// message key.
func (x *call) readmit(r *Record, d DeadLetter) Decision {
	next := &Record{Key: x.Key, State: Released, Fingerprint: d.Fingerprint, Correlation: d.Correlation,
		Fence: x.b.fence + 1, Created: x.at.Time, Since: x.at.Time}
	if r != nil {
		next.Attempts, next.Entity, next.Sequence = r.Attempts, r.Entity, r.Sequence
	}
	d.Retried = true
	c := Change{record: next, letter: &d, fence: next.Fence}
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
