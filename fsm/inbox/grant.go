package inbox

import "github.com/kvonce/kvonce/internal/state/inboxlimits"

// grant leases the message to the caller with a new fencing token.
func (d *decider) grant(next *Record, lease uint64) Change {
	change := Change{record: next, fence: d.nextFence()}
	d.countLostGrant(next)
	next.State = InProgress
	next.Fence = change.fence
	next.Owner = d.call.Owner
	next.Lease = d.at.Time + lease
	next.Attempts++
	return change
}

// countLostGrant counts the grant that a new one takes over. The loss is blamed on the message only
// if its worker ran nothing else. A worker that requests its own grant again has not crashed.
//
// The record next must still describe the previous grant.
func (d *decider) countLostGrant(next *Record) {
	if !d.limits.TrackLeases {
		return
	}
	takesOver := next.State == InProgress && next.Owner != d.call.Owner
	if takesOver {
		next.LostGrants++
		if next.Alone {
			next.Crashes++
		}
	}
	next.Alone = d.call.Alone
}

// granted returns the response to the holder of a record's grant.
func granted(record *Record) Response {
	response := responseFor(Granted, record)
	response.Until = record.Lease
	response.LostGrants = record.LostGrants
	response.Crashes = record.Crashes
	if record.External {
		response.Downstream = record.Key.Downstream()
	}
	return response
}

// holdsGrant reports whether the caller holds an unexpired grant for a message.
func (d *decider) holdsGrant(record *Record) bool {
	isOwner := record.State == InProgress && record.Owner == d.call.Owner
	isUnexpired := d.at.Time < record.Lease
	return isOwner && isUnexpired && d.withinWindow(record, 0)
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

// checkExternal sets the downstream idempotency window of next, and checks that a lease for
// external work would end within it. If not, it returns the final decision and true.
func (d *decider) checkExternal(record, next *Record, lease uint64) (Decision, bool) {
	next.External = true
	isTakeover := record != nil && record.External
	// Below feature level 3, the window of a takeover is not validated.
	validatesWindow := !isTakeover || d.limits.TrackFailures
	if problem := d.checkWindow(lease); problem != nil && validatesWindow {
		return reject(problem), true
	}
	if isTakeover {
		return d.continueWindow(record, next, lease)
	}
	return d.startWindow(next, lease)
}

// startWindow starts the idempotency window at the first grant that may send a request. The start
// is the wall time of that grant's own log entry, because the highest wall time may come from a
// clock that was ahead.
func (d *decider) startWindow(next *Record, lease uint64) (Decision, bool) {
	next.IdempotencyWindow = d.call.IdempotencyWindow
	next.FirstTime = d.at.Time
	next.FirstWall = d.at.EntryWall
	if !d.withinWindow(next, lease) {
		return reject(&Problem{ClockBehind, d.limits.MaxSkew, "wall clock of the leader"}), true
	}
	return Decision{}, false
}

// continueWindow keeps the window of an earlier grant, whose worker may have sent a request.
// Another attempt is safe only if the downstream system would still recognize it as a duplicate.
func (d *decider) continueWindow(record, next *Record, lease uint64) (Decision, bool) {
	next.MaybeSent = record.MaybeSent || record.State == InProgress
	next.IdempotencyWindow = min(record.IdempotencyWindow, d.call.IdempotencyWindow)
	downstreamDeduplicates := next.IdempotencyWindow > 0
	if !downstreamDeduplicates || !d.withinWindow(next, lease) {
		return d.markUncertain(record), true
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

// withinWindow reports whether a lease that starts now would end within a message's downstream
// idempotency window. It returns true if the message has no window.
//
// The lease must fit according to both cluster time and wall time, because cluster time is only a
// lower bound on elapsed time, and the highest wall time seen so far can stall.
func (d *decider) withinWindow(record *Record, lease uint64) bool {
	window := record.IdempotencyWindow
	if window == 0 {
		return true
	}
	fitsWallTime := d.at.Wall+lease+d.limits.MaxSkew <= record.FirstWall+window
	fitsClusterTime := d.at.Time+lease <= record.FirstTime+window
	return fitsWallTime && fitsClusterTime
}

// markUncertain marks a message as uncertain, unless it is already in that state.
func (d *decider) markUncertain(record *Record) Decision {
	if record.State == Uncertain {
		return d.replay(record)
	}
	next := *record
	next.State = Uncertain
	next.Since = d.at.Time
	return respond(responseFor(UncertainMessage, &next)).with(Change{record: &next})
}
