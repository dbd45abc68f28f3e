package inbox

// heldRecord returns the message's record, or nil if it has none. It reports whether the message is
// unfinished and the caller holds its current fencing token. The lease may have expired: only a new
// token ends a grant that was not released.
func (d *decider) heldRecord() (*Record, bool) {
	record, exists := d.inbox.record(&d.call.Key)
	if !exists {
		return record, false
	}
	isUnfinished := record.State == InProgress || record.State == Uncertain
	hasCurrentToken := record.Fence == d.call.Fence
	return record, isUnfinished && hasCurrentToken && !record.grantReleased()
}

// grantReleased reports whether the last grant was released and no new one has been issued.
func (r *Record) grantReleased() bool { return r.Owner == [16]byte{} }

// releaseGrant removes the owner of the last grant.
func (r *Record) releaseGrant() {
	r.Owner = [16]byte{}
	r.Alone = false
}

// fenced responds to a caller that does not hold an active grant. If the caller's fencing token is
// current, the response reports the message's state instead of Fenced. This happens when the caller
// already finished the message but lost the response, or tries to extend the lease of an uncertain
// message.
func (d *decider) fenced(record *Record) Decision {
	if record == nil {
		return respond(Response{Status: Fenced})
	}
	hasCurrentToken := record.Fence == d.call.Fence
	extendsUncertain := record.State == Uncertain && d.call.Kind == Extend
	if hasCurrentToken && (record.State.terminal() || extendsUncertain) {
		return d.replay(record)
	}
	return respond(responseFor(Fenced, record))
}

// extend decides an Extend call. It never shortens the lease.
func (d *decider) extend() Decision {
	record, isHeld := d.heldRecord()
	if !isHeld || record.State != InProgress {
		return d.fenced(record)
	}
	lease, problem := d.leaseDuration()
	if problem != nil {
		return reject(problem)
	}
	_, isStopped := d.inbox.Stopped(d.call.Key)
	outlastsWindow := record.External && !d.withinWindow(record, lease)
	if isStopped || outlastsWindow || d.lostEntity(record) {
		response := responseFor(NotExtended, record)
		response.Until = record.Lease
		response.Stopped = isStopped
		return respond(response)
	}
	next := *record
	next.Lease = max(record.Lease, d.at.Time+lease)
	return respond(granted(&next)).with(Change{record: &next})
}

// complete decides a Complete call. As for Process, the state machine then runs the transaction.
func (d *decider) complete() Decision {
	record, isHeld := d.heldRecord()
	if !isHeld {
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
	return d.runTransaction(change)
}

// abandon decides Abandon and Release calls. The message is released if another attempt is safe,
// and otherwise becomes uncertain.
func (d *decider) abandon() Decision {
	record, isHeld := d.heldRecord()
	if !isHeld {
		return d.abandonWithoutGrant(record)
	}
	next := *record
	d.countFailure(&next)
	retryIsDeduplicated := d.call.Kind == Release && record.State == InProgress && record.IdempotencyWindow > 0
	switch {
	case retryIsDeduplicated:
		next.MaybeSent = true
	case !d.leavesEffectUnknown(record):
		// The message can be released as it is.
	case record.State == Uncertain: // The call may be a retry, which must not count as another failure.
		return d.replay(record)
	default:
		// After Abandon, the rest of the lease gives a request that is still in flight time to
		// arrive.
		if d.call.Kind == Release && d.limits.DropEndedLeases {
			next.Lease = 0
		}
		return d.markUncertain(&next)
	}

	next.State = Released
	next.Since = d.at.Time
	next.releaseGrant()
	if !next.MaybeSent {
		next.clearExternal()
	}
	if d.call.GiveUp {
		next.State = Dead
		return d.deadLetterRejected(&next, ReasonRejected, Change{record: &next})
	}
	return respond(responseFor(Abandoned, &next)).with(Change{record: &next})
}

// abandonWithoutGrant responds to a caller whose grant has ended. If the caller has released the
// grant itself, the call is a retry, and succeeds again.
func (d *decider) abandonWithoutGrant(record *Record) Decision {
	releasedByCaller := record != nil && record.Fence == d.call.Fence && record.grantReleased()
	if releasedByCaller && !record.State.terminal() {
		return respond(responseFor(Abandoned, record))
	}
	return d.fenced(record)
}

// leavesEffectUnknown reports whether ending the caller's grant leaves an external side effect that
// only an operator can determine.
//
// NotSent applies only to the caller's own grant. If an earlier grant may have sent a request, the
// idempotency window keeps running, and only a further attempt within it can settle the message.
func (d *decider) leavesEffectUnknown(record *Record) bool {
	if !record.External {
		return false
	}
	if !d.call.NotSent {
		return true
	}
	noFurtherAttempt := d.call.GiveUp || record.State == Uncertain
	return record.MaybeSent && noFurtherAttempt
}

// countFailure counts a failure and stores its reason, if the call has a reason. If the inbox is
// full, it drops the reason, because rejecting the call would leave the grant unreleased.
func (d *decider) countFailure(record *Record) {
	if !d.limits.TrackFailures || d.call.Reason == "" {
		return
	}
	growth := len(d.call.Reason) - len(record.LastError)
	record.Failures++
	record.LastError = d.call.Reason
	const staysInMemory = true
	if growth > 0 && d.checkByteQuotas(uint64(growth), staysInMemory) != nil {
		record.LastError = ""
	}
}

// clearExternal resets the record to show that no external side effect can have occurred.
func (r *Record) clearExternal() {
	r.External = false
	r.MaybeSent = false
	r.IdempotencyWindow = 0
	r.FirstTime = 0
	r.FirstWall = 0
}

// deadLetterRejected writes the dead letter for a permanently rejected message.
func (d *decider) deadLetterRejected(record *Record, reason Reason, change Change) Decision {
	letter := DeadLetter{
		Key:         record.Key,
		Fingerprint: record.Fingerprint,
		Reason:      reason,
		First:       d.at.Time,
		Correlation: record.Correlation,
		NeverSent:   reason == ReasonResolved && !record.External,
	}
	return d.writeDeadLetter(letter, record, responseFor(DeadMessage, record), change)
}
