package inbox

// heldRecord returns the message's record, and reports whether the message is unfinished and the
// caller holds its current fencing token.
func (d *decider) heldRecord() (*Record, bool) {
	record, ok := d.inbox.record(&d.call.Key)
	open := ok && (record.State == InProgress || record.State == Uncertain)
	return record, open && !record.grantReleased() && record.Fence == d.call.Fence
}

// grantReleased reports whether the last grant was released and no new one has been issued.
func (r *Record) grantReleased() bool { return r.Owner == [16]byte{} }

// fenced responds to a caller that does not hold an active grant. If the caller's fencing token is
// current, the response reports the message's state instead of Fenced. This happens when the caller
// already finished the message but lost the response, or tries to extend the lease of an uncertain
// message.
func (d *decider) fenced(record *Record) Decision {
	switch {
	case record == nil:
		return respond(Response{Status: Fenced})
	case record.Fence == d.call.Fence && (record.State.terminal() || (record.State == Uncertain && d.call.Kind == Extend)):
		return d.replay(record)
	}
	return respond(responseFor(Fenced, record))
}

func (d *decider) extend() Decision {
	record, ok := d.heldRecord()
	if !ok || record.State != InProgress {
		return d.fenced(record)
	}
	lease, problem := d.leaseDuration()
	if problem != nil {
		return reject(problem)
	}
	_, stopped := d.inbox.Stopped(d.call.Key)
	if stopped || (record.External && !d.withinWindow(record, lease)) || d.lostEntity(record) {
		response := responseFor(NotExtended, record)
		response.Until, response.Stopped = record.Lease, stopped
		return respond(response)
	}
	next := *record
	next.Lease = max(record.Lease, d.at.Time+lease)
	return respond(granted(&next)).with(Change{record: &next})
}

func (d *decider) complete() Decision {
	record, ok := d.heldRecord()
	if !ok {
		return d.fenced(record)
	}
	next := *record
	next.Since = d.at.Time
	if d.isSuperseded(record) {
		return d.markStale(record, &next)
	}
	next.State = Completed
	change := Change{record: &next}
	d.advanceEntity(&next, &change)
	return Decision{Response: responseFor(Processed, &next), Run: true, Change: change, recordFailed: d.call.RecordFailed}
}

// abandon evaluates Abandon and Release calls. NotSent applies only to the caller's own grant: if
// an earlier grant may have sent a request, the idempotency window keeps running.
func (d *decider) abandon() Decision {
	record, ok := d.heldRecord()
	if !ok {
		if record != nil && record.Fence == d.call.Fence && record.grantReleased() && !record.State.terminal() {
			return respond(responseFor(Abandoned, record))
		}
		return d.fenced(record)
	}
	next := *record
	d.countFailure(&next)
	if d.call.Kind == Release && record.State == InProgress && record.IdempotencyWindow > 0 {
		next.MaybeSent = true
	} else if record.External && (!d.call.NotSent || (record.MaybeSent && (d.call.GiveUp || record.State == Uncertain))) {
		if record.State == Uncertain { // this call may be a retry, which must not count as another failure
			return d.replay(record)
		}
		return d.markUncertain(&next)
	}
	next.State, next.Since, next.Owner, next.Alone = Released, d.at.Time, [16]byte{}, false
	if !next.MaybeSent {
		next.clearExternal()
	}
	if !d.call.GiveUp {
		return respond(responseFor(Abandoned, &next)).with(Change{record: &next})
	}
	next.State = Dead
	return d.deadLetterRejected(&next, ReasonRejected, Change{record: &next})
}

// countFailure counts a failure and stores its reason, if the call has a reason. If the inbox is
// full, it drops the reason, because rejecting the call would leave the grant unreleased.
func (d *decider) countFailure(record *Record) {
	if !d.limits.TrackFailures || d.call.Reason == "" {
		return
	}
	growth := len(d.call.Reason) - len(record.LastError)
	record.Failures, record.LastError = record.Failures+1, d.call.Reason
	if growth > 0 && d.checkByteQuotas(uint64(growth), true) != nil {
		record.LastError = ""
	}
}

// clearExternal resets the record to show that no external side effect can have occurred.
func (r *Record) clearExternal() {
	r.External, r.MaybeSent, r.IdempotencyWindow, r.FirstTime, r.FirstWall = false, false, 0, 0, 0
}

// deadLetterRejected writes the dead letter for a permanently rejected message.
func (d *decider) deadLetterRejected(record *Record, reason Reason, change Change) Decision {
	letter := DeadLetter{Key: record.Key, Fingerprint: record.Fingerprint, Reason: reason, First: d.at.Time, Correlation: record.Correlation}
	letter.NeverSent = reason == ReasonResolved && !record.External
	return d.writeDeadLetter(letter, record, responseFor(DeadMessage, record), change)
}
