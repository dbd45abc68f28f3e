package inbox

import (
	"cmp"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
)

// Decision holds the response to a call and the pending state change, which [Inbox.Commit] applies.
type Decision struct {
	Response Response
	// Problem is set if the call was rejected. In that case, the Response field is meaningless.
	Problem *Problem
	// Run is true if the caller must run the transaction and call [Decision.Ran] before committing.
	Run bool
	// Stored and Succeeded are set for a duplicate. Stored is the encoded response to the original
	// transaction, and Succeeded reports whether that transaction's comparisons succeeded.
	Stored    []byte
	Succeeded bool
	Change    Change

	recordFailed bool
}

func reject(p *Problem) Decision          { return Decision{Problem: p} }
func respond(a Response) Decision         { return Decision{Response: a} }
func (d Decision) with(c Change) Decision { d.Change = c; return d }

// RecordFailed makes [Decision.Ran] complete the message even if it is given failed comparisons.
func (d *Decision) RecordFailed() { d.recordFailed = true }

// Ran records the message's result, the transaction's encoded response, and whether the
// transaction's comparisons succeeded. It returns a problem if the result and the response together
// exceed lim.ResultBytes. The caller must not modify the response slice afterwards.
func (d *Decision) Ran(lim *Limits, result, response []byte, succeeded bool) *Problem {
	if !succeeded && !d.recordFailed {
		d.Response, d.Change = Response{Status: CompareFailed}, Change{}
		return nil
	}
	if uint64(len(result)+len(response)) > lim.ResultBytes {
		return &Problem{ResultTooLarge, lim.ResultBytes, "result"}
	}
	r := d.Change.record
	r.Result, r.Response, r.Succeeded = clone(result), response, succeeded
	d.Response.Result = r.Result
	return nil
}

// decider holds everything that the decision on one call depends on. Its methods never modify the
// inbox.
type decider struct {
	call *Call
	// consumer is the record of the call's consumer, or nil if the inbox has none.
	consumer *Consumer
	inbox    *Inbox
	at       Moment
	limits   Limits
}

// Decide evaluates a call without applying it. The caller must commit or discard the resulting
// change before calling Decide again. To save memory, Decide may replace the consumer name in the call
// with an equal string.
func (b *Inbox) Decide(at Moment, limits *Limits, call *Call) Decision {
	if problem := call.Check(); problem != nil {
		return reject(problem)
	}
	d := &decider{call: call, inbox: b, at: at, limits: *limits}
	if known, ok := b.consumer(call.ConsumerKey); ok {
		d.consumer, call.ConsumerKey = known, known.ConsumerKey // share one name string among the consumer's records
	}
	decision := d.decide()
	if !limits.TrackFailures {
		decision.Response.MaybeSent, decision.Response.SameSequence = false, false
	}
	return decision
}

func (d *decider) decide() Decision {
	if (d.call.Kind == Process || d.call.Kind == Begin) && d.inbox.Paused(d.call.ConsumerKey) {
		return reject(&Problem{Full, 0, DetailPaused})
	}
	if d.call.IfVersion != "" {
		if problem := d.checkVersion(); problem != nil {
			return reject(problem)
		}
	}
	switch d.call.Kind {
	case Process:
		return d.process()
	case Begin:
		return d.begin()
	case Extend:
		return d.extend()
	case Complete:
		return d.complete()
	case Abandon, Release:
		return d.abandon()
	case Resolve:
		return d.resolve()
	case SetConsumer:
		return d.setConsumer()
	case Redrive:
		return d.redrive()
	case Discard:
		return d.discard()
	case Retry, RetryCorrected:
		return d.retry()
	case Stop:
		return d.stop()
	case Unstop:
		return d.unstop()
	case Pause, Resume, PauseAll, ResumeAll:
		return d.pause()
	}
	return d.attach()
}

// replay responds to a delivery of a message that must not run again.
func (d *decider) replay(record *Record) Decision {
	response := replayResponse(record)
	if record.State.terminal() {
		response.Until = record.Since + d.inbox.retentionFor(record.ConsumerKey, KindRecord)
	}
	return Decision{Response: response, Stored: record.Response, Succeeded: record.Succeeded}
}

// decideExisting handles the cases in which a delivery cannot proceed:
//   - The message is stopped.
//   - The key belongs to a different message.
//   - The message is dead-lettered, finished or uncertain.
//   - The message's lease is still active.
//
// It reports whether one of these cases applies.
func (d *decider) decideExisting(record *Record) (Decision, bool) {
	if decision, ok := d.decideStopped(record); ok {
		return decision, true
	}
	switch {
	case record == nil:
		return d.decideDeadLettered()
	case record.AnyFingerprint:
		return d.decideResolvedUnseen(record), true
	case record.Fingerprint != d.call.Fingerprint:
		return d.conflict(record), true
	case record.State.terminal() || record.State == Uncertain:
		return d.replay(record), true
	case record.State == InProgress && d.at.Time < record.Lease:
		return respond(waitResponse(record, record.Lease)), true
	case record.External && !d.call.External: // the caller would not send the downstream key, so a retry is unsafe
		return respond(responseFor(UncertainMessage, record)), true
	}
	return Decision{}, false
}

// decideDeadLettered handles a delivery of a dead-lettered message whose key is no longer in use.
// The message must not run, because it may be redriven under another key, or may already have been.
// It would then take effect twice.
func (d *decider) decideDeadLettered() (Decision, bool) {
	if d.inbox.letters.Len() == 0 {
		return Decision{}, false
	}
	letter, ok := d.inbox.letters.Get(letterKey{d.call.Key, d.call.Fingerprint})
	if !ok {
		return d.claimLetter(nil)
	}
	if letter.Retried {
		return Decision{}, false
	}
	response := Response{Status: Conflict}
	if letter.Reason != ReasonConflict {
		response.Status = DeadMessage
	}
	return d.writeDeadLetter(*letter, &Record{Fingerprint: letter.Original}, response, Change{}), true
}

func (d *decider) process() Decision {
	record, _ := d.inbox.record(&d.call.Key)
	if decision, ok := d.decideExisting(record); ok {
		return decision
	}
	next := d.nextRecord(record)
	if d.isSuperseded(next) {
		return d.markStale(record, next)
	}
	if holder := d.entityHolder(d.call.Entity, false); holder != nil {
		return respond(waitResponse(record, holder.Lease))
	}
	change := Change{record: next}
	if record != nil { // invalidate the previous fencing token
		change.fence = d.inbox.fence + 1
		next.Fence = change.fence
	}
	next.State = Completed
	d.advanceEntity(next, &change)
	if problem := d.admit(record, next, &change, len(d.call.Result)); problem != nil {
		return reject(problem)
	}
	return Decision{Response: responseFor(Processed, next), Run: true, Change: change, recordFailed: d.call.RecordFailed}
}

func (d *decider) begin() Decision {
	record, _ := d.inbox.record(&d.call.Key)
	if record != nil && record.Fingerprint == d.call.Fingerprint && d.holdsGrant(record) {
		return respond(granted(record))
	}
	if decision, ok := d.decideExisting(record); ok {
		return decision
	}
	next := d.nextRecord(record)
	if d.isSuperseded(next) {
		return d.markStale(record, next)
	}
	lease, problem := d.leaseDuration()
	if problem != nil {
		return reject(problem)
	}
	if holder := d.entityHolder(d.call.Entity, d.call.External); holder != nil {
		return respond(waitResponse(record, holder.Lease))
	}
	if d.call.External {
		if decision, done := d.checkExternal(record, next, lease); done {
			return decision
		}
	}
	change := d.grant(next, lease)
	if problem := d.admit(record, next, &change, 0); problem != nil {
		return reject(problem)
	}
	return respond(granted(next)).with(change)
}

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

// nextRecord returns a copy of the record, or a new record if the record is nil, updated with the fields of the call.
func (d *decider) nextRecord(record *Record) *Record {
	next := &Record{}
	if record != nil {
		*next = *record
	} else {
		next.Key, next.Created = d.call.Key, d.at.Time
	}
	next.Fingerprint, next.Entity, next.Sequence = d.call.Fingerprint, d.call.Entity, d.call.Sequence
	if d.call.Correlation != "" {
		next.Correlation = d.call.Correlation
	}
	next.Since = d.at.Time
	return next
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

// isSuperseded reports whether another message for the same entity was already applied with the
// same or a higher sequence number.
func (d *decider) isSuperseded(record *Record) bool {
	if record.Entity == "" {
		return false
	}
	last, ok := d.inbox.entities.Get(entityKey{record.ConsumerKey, record.Entity})
	return ok && record.Sequence <= last.Sequence && record.Message != last.Message
}

// markStale records that a message was superseded. A message that may have had an external side
// effect becomes uncertain instead.
func (d *decider) markStale(record, next *Record) Decision {
	if record != nil && record.External {
		return d.markUncertain(record)
	}
	applied, _ := d.inbox.findEntity(next.ConsumerKey, next.Entity)
	if d.call.SequenceUnset && applied.Sequence == 0 {
		return d.declineUnsequenced(next)
	}
	next.State = Stale
	change := Change{record: next}
	if problem := d.admit(record, next, &change, 0); problem != nil {
		return reject(problem)
	}
	response := responseFor(StaleMessage, next)
	response.SameSequence = applied.Sequence == next.Sequence
	return respond(response).with(change)
}

// declineUnsequenced reports a message as stale without recording that; see [Call.SequenceUnset]. It
// releases the caller's grant, if there is one.
func (d *decider) declineUnsequenced(next *Record) Decision {
	decision := respond(Response{Status: StaleMessage, SameSequence: true})
	if d.call.Kind != Complete {
		return decision
	}
	next.State, next.Owner, next.Alone = Released, [16]byte{}, false
	return decision.with(Change{record: next})
}

// advanceEntity adds an update to the change that records the record as the last applied message of its entity. It
// does nothing if the entity already has a higher sequence number.
func (d *decider) advanceEntity(record *Record, change *Change) {
	if record.Entity == "" {
		return
	}
	if last, ok := d.inbox.entities.Get(entityKey{record.ConsumerKey, record.Entity}); ok && last.Sequence > record.Sequence {
		return
	}
	change.entity = &Entity{record.ConsumerKey, record.Entity, record.Sequence, record.Message, d.at.Time}
}

// admit checks the quotas for a new message key or entity, and creates the consumer if necessary.
// Existing records are exempt, so that a result is never lost because the inbox is full. A message
// that takes a key closes the dead letters of the key's other bodies.
func (d *decider) admit(record, next *Record, change *Change, result int) *Problem {
	if next.Entity != "" && (record == nil || record.Entity != next.Entity) {
		if problem := d.checkEntityQuota(); problem != nil {
			if _, known := d.inbox.entities.Get(entityKey{next.ConsumerKey, next.Entity}); !known {
				return problem
			}
		}
	}
	if record != nil {
		return nil
	}
	if problem := d.checkRecordQuotas(); problem != nil {
		return problem
	}
	if problem := d.checkByteQuotas(next.size()+uint64(result), !next.State.finished()); problem != nil {
		return problem
	}
	change.closed = d.closeSiblings(next.Fingerprint, (*DeadLetter).pending)
	return d.ensureConsumer(change)
}

// ensureConsumer creates the consumer with the default retention periods if it does not exist. A
// consumer in ScopeUser keeps those periods even if the defaults shrink. A consumer in ScopeHTTP
// cannot be declared, so it is updated to match the current setting.
func (d *decider) ensureConsumer(change *Change) *Problem {
	next := Consumer{ConsumerKey: d.call.ConsumerKey, RetentionPeriods: d.limits.defaultPeriods(d.call.Scope)}
	switch {
	case d.consumer != nil && (d.call.Scope != ScopeHTTP || *d.consumer == next):
		return nil
	case d.consumer == nil && uint64(d.inbox.consumers.Len()) >= d.limits.Consumers:
		return &Problem{Full, d.limits.Consumers, "inbox_consumers"}
	}
	change.consumer = new(next) // allocate only here; most calls return above
	return nil
}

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
