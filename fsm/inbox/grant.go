package inbox

import "github.com/kvonce/kvonce/internal/state/inboxlimits"

// grant leases the message to the caller with a new fencing token.
func (d *decider) grant(next *Record, lease uint64) Change {
	change := Change{record: next, fence: d.inbox.fence + 1}
	d.countLostGrant(next)
	next.State, next.Fence, next.Owner, next.Lease = InProgress, change.fence, d.call.Owner, d.at.Time+lease
	next.Attempts++
	return change
}

// countLostGrant counts the grant that a new one takes over. The loss is blamed on the message only
// if its worker ran nothing else. A worker that asks again for its own grant has not crashed.
func (d *decider) countLostGrant(record *Record) {
	if !d.limits.TrackLeases {
		return
	}
	if record.State == InProgress && record.Owner != d.call.Owner {
		record.LostGrants++
		if record.Alone {
			record.Crashes++
		}
	}
	record.Alone = d.call.Alone
}

func granted(r *Record) Response {
	a := responseFor(Granted, r)
	a.Until, a.LostGrants, a.Crashes = r.Lease, r.LostGrants, r.Crashes
	if r.External {
		a.Downstream = r.Key.Downstream()
	}
	return a
}

// holdsGrant reports whether the caller holds an unexpired grant for the record.
func (d *decider) holdsGrant(record *Record) bool {
	return record.State == InProgress && record.Owner == d.call.Owner && d.at.Time < record.Lease && d.withinWindow(record, 0)
}

// leaseDuration returns the requested lease duration, or the default if the call specifies none.
func (d *decider) leaseDuration() (uint64, *Problem) {
	if d.call.Lease > d.limits.MaxLease {
		return 0, invalid("lease_ms", d.limits.MaxLease)
	}
	if d.call.Lease == 0 {
		return d.limits.Lease, nil
	}
	return d.call.Lease, nil
}

// checkExternal checks that a lease for external work would end within the downstream idempotency
// window. If not, it returns the final decision and true.
//
// The lease must fit according to both cluster time and wall time, because cluster time is only a
// lower bound on elapsed time, and the highest wall time seen so far can stall. The window starts
// at the first grant that may have sent a request. The start is the wall time of that grant's own
// log entry, because the highest wall time may come from a clock that was ahead.
func (d *decider) checkExternal(record, next *Record, lease uint64) (Decision, bool) {
	next.External = true
	takeover := record != nil && record.External
	if problem := d.checkWindow(lease); problem != nil && (!takeover || d.limits.TrackFailures) {
		return reject(problem), true
	}
	if takeover {
		next.MaybeSent = record.MaybeSent || record.State == InProgress
		next.IdempotencyWindow = min(record.IdempotencyWindow, d.call.IdempotencyWindow)
		if next.IdempotencyWindow == 0 || !d.withinWindow(next, lease) {
			return d.markUncertain(record), true
		}
		return Decision{}, false
	}
	next.IdempotencyWindow, next.FirstTime, next.FirstWall = d.call.IdempotencyWindow, d.at.Time, d.at.EntryWall
	if !d.withinWindow(next, lease) {
		return reject(&Problem{ClockBehind, d.limits.MaxSkew, "wall clock of the leader"}), true
	}
	return Decision{}, false
}

// checkWindow rejects an idempotency window that is too short for any attempt.
func (d *decider) checkWindow(lease uint64) *Problem {
	for _, minimum := range inboxlimits.WindowMinimums(lease, d.limits.MaxSkew) {
		if d.call.IdempotencyWindow > 0 && d.call.IdempotencyWindow < minimum {
			return &Problem{SpanTooShort, minimum, "span_ms"}
		}
	}
	return nil
}

// withinWindow reports whether a lease that starts now would end within the record's downstream idempotency
// window. It returns true if the record has no window.
func (d *decider) withinWindow(record *Record, lease uint64) bool {
	return record.IdempotencyWindow == 0 || (d.at.Wall+lease+d.limits.MaxSkew <= record.FirstWall+record.IdempotencyWindow && d.at.Time+lease <= record.FirstTime+record.IdempotencyWindow)
}

// markUncertain marks a message as uncertain, unless it is already in that state.
func (d *decider) markUncertain(record *Record) Decision {
	if record.State == Uncertain {
		return d.replay(record)
	}
	next := *record
	next.State, next.Since = Uncertain, d.at.Time
	return respond(responseFor(UncertainMessage, &next)).with(Change{record: &next})
}
