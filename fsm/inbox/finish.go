package inbox

// heldRecord returns the message's record, and reports whether the message is unfinished and the
// caller holds its current fencing token.
func (x *call) heldRecord() (*Record, bool) {
	r, ok := x.b.record(&x.Key)
	open := ok && (r.State == InProgress || r.State == Uncertain)
	return r, open && !r.grantReleased() && r.Fence == x.Fence
}

// grantReleased reports whether the last grant was released and no new one has been issued.
func (r *Record) grantReleased() bool { return r.Owner == [16]byte{} }

// fenced responds to a caller that does not hold an active grant. If the caller's fencing token is
// current, the response reports the message's state instead of Fenced. This happens when the caller
// already finished the message but lost the response, or tries to extend the lease of an uncertain
// message.
func (x *call) fenced(r *Record) Decision {
	switch {
	case r == nil:
		return respond(Response{Status: Fenced})
	case r.Fence == x.Fence && (r.State.terminal() || (r.State == Uncertain && x.Kind == Extend)):
		return x.replay(r)
	}
	return respond(responseFor(Fenced, r))
}

func (x *call) extend() Decision {
	r, ok := x.heldRecord()
	if !ok || r.State != InProgress {
		return x.fenced(r)
	}
	lease, p := x.leaseDuration()
	if p != nil {
		return reject(p)
	}
	_, stopped := x.b.Stopped(x.Key)
	if stopped || (r.External && !x.withinWindow(r, lease)) || x.lostEntity(r) {
		a := responseFor(NotExtended, r)
		a.Until, a.Stopped = r.Lease, stopped
		return respond(a)
	}
	next := *r
	next.Lease = max(r.Lease, x.at.Time+lease)
	return respond(granted(&next)).with(Change{record: &next})
}

func (x *call) complete() Decision {
	r, ok := x.heldRecord()
	if !ok {
		return x.fenced(r)
	}
	next := *r
	next.Since = x.at.Time
	if x.isSuperseded(r) {
		return x.markStale(r, &next)
	}
	next.State = Completed
	c := Change{record: &next}
	x.advanceEntity(&next, &c)
	return Decision{Response: responseFor(Processed, &next), Run: true, Change: c, recordFailed: x.RecordFailed}
}

// abandon evaluates Abandon and Release calls. NotSent applies only to the caller's own grant: if
// an earlier grant may have sent a request, the idempotency window keeps running.
func (x *call) abandon() Decision {
	r, ok := x.heldRecord()
	if !ok {
		if r != nil && r.Fence == x.Fence && r.grantReleased() && !r.State.terminal() {
			return respond(responseFor(Abandoned, r))
		}
		return x.fenced(r)
	}
	next := *r
	x.countFailure(&next)
	if x.Kind == Release && r.State == InProgress && r.IdempotencyWindow > 0 {
		next.MaybeSent = true
	} else if r.External && (!x.NotSent || (r.MaybeSent && (x.GiveUp || r.State == Uncertain))) {
		if r.State == Uncertain { // this call may be a retry, which must not count as another failure
			return x.replay(r)
		}
		return x.markUncertain(&next)
	}
	next.State, next.Since, next.Owner, next.Alone = Released, x.at.Time, [16]byte{}, false
	if !next.MaybeSent {
		next.clearExternal()
	}
	if !x.GiveUp {
		return respond(responseFor(Abandoned, &next)).with(Change{record: &next})
	}
	next.State = Dead
	return x.deadLetterRejected(&next, ReasonRejected, Change{record: &next})
}

// countFailure counts a failure and stores its reason, if the call has a reason. If the inbox is
// full, it drops the reason, because rejecting the call would leave the grant unreleased.
func (x *call) countFailure(r *Record) {
	if !x.lim.TrackFailures || x.Reason == "" {
		return
	}
	growth := len(x.Reason) - len(r.LastError)
	r.Failures, r.LastError = r.Failures+1, x.Reason
	if growth > 0 && x.checkByteQuotas(uint64(growth), true) != nil {
		r.LastError = ""
	}
}

// clearExternal resets the record to show that no external side effect can have occurred.
func (r *Record) clearExternal() {
	r.External, r.MaybeSent, r.IdempotencyWindow, r.FirstTime, r.FirstWall = false, false, 0, 0, 0
}

// deadLetterRejected writes the dead letter for a permanently rejected message.
func (x *call) deadLetterRejected(r *Record, reason Reason, c Change) Decision {
	d := DeadLetter{Key: r.Key, Fingerprint: r.Fingerprint, Reason: reason, First: x.at.Time, Correlation: r.Correlation}
	d.NeverSent = reason == ReasonResolved && !r.External
	return x.writeDeadLetter(d, r, responseFor(DeadMessage, r), c)
}
