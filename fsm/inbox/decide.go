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

// call holds the context in which one Call is evaluated.
type call struct {
	*Call
	consumer *Consumer
	b        *Inbox
	at       Moment
	lim      Limits
}

// Decide evaluates a call without applying it. The caller must commit or discard the resulting
// change before calling Decide again. To save memory, Decide may replace the consumer name in c
// with an equal string.
func (b *Inbox) Decide(at Moment, lim *Limits, c *Call) Decision {
	if p := c.Check(); p != nil {
		return reject(p)
	}
	x := &call{Call: c, b: b, at: at, lim: *lim}
	if known, ok := b.consumer(c.ConsumerKey); ok {
		x.consumer, c.ConsumerKey = known, known.ConsumerKey // share one name string among the consumer's records
	}
	d := x.decide()
	if !lim.TrackFailures {
		d.Response.MaybeSent, d.Response.SameSequence = false, false
	}
	return d
}

func (x *call) decide() Decision {
	if (x.Kind == Process || x.Kind == Begin) && x.b.Paused(x.ConsumerKey) {
		return reject(&Problem{Full, 0, DetailPaused})
	}
	if x.IfVersion != "" {
		if p := x.checkVersion(); p != nil {
			return reject(p)
		}
	}
	switch x.Kind {
	case Process:
		return x.process()
	case Begin:
		return x.begin()
	case Extend:
		return x.extend()
	case Complete:
		return x.complete()
	case Abandon, Release:
		return x.abandon()
	case Resolve:
		return x.resolve()
	case SetConsumer:
		return x.setConsumer()
	case Redrive:
		return x.redrive()
	case Discard:
		return x.discard()
	case Retry, RetryCorrected:
		return x.retry()
	case Stop:
		return x.stop()
	case Unstop:
		return x.unstop()
	case Pause, Resume, PauseAll, ResumeAll:
		return x.pause()
	}
	return x.attach()
}

// replay responds to a delivery of a message that must not run again.
func (x *call) replay(r *Record) Decision {
	a := replayResponse(r)
	if r.State.terminal() {
		a.Until = r.Since + x.b.retentionFor(r.ConsumerKey, KindRecord)
	}
	return Decision{Response: a, Stored: r.Response, Succeeded: r.Succeeded}
}

// decideExisting handles the cases in which a delivery cannot proceed:
//   - The message is stopped.
//   - The key belongs to a different message.
//   - The message is dead-lettered, finished or uncertain.
//   - The message's lease is still active.
//
// It reports whether one of these cases applies.
func (x *call) decideExisting(r *Record) (Decision, bool) {
	if d, ok := x.decideStopped(r); ok {
		return d, true
	}
	switch {
	case r == nil:
		return x.decideDeadLettered()
	case r.AnyFingerprint:
		return x.decideResolvedUnseen(r), true
	case r.Fingerprint != x.Fingerprint:
		return x.conflict(r), true
	case r.State.terminal() || r.State == Uncertain:
		return x.replay(r), true
	case r.State == InProgress && x.at.Time < r.Lease:
		return respond(waitResponse(r, r.Lease)), true
	case r.External && !x.External: // the caller would not send the downstream key, so a retry is unsafe
		return respond(responseFor(UncertainMessage, r)), true
	}
	return Decision{}, false
}

// decideDeadLettered handles a delivery of a dead-lettered message whose key is no longer in use.
// The message must not run, because it may be redriven under another key, or may already have been.
// It would then take effect twice.
func (x *call) decideDeadLettered() (Decision, bool) {
	if x.b.letters.Len() == 0 {
		return Decision{}, false
	}
	d, ok := x.b.letters.Get(letterKey{x.Key, x.Fingerprint})
	if !ok {
		return x.claimLetter(nil)
	}
	if d.Retried {
		return Decision{}, false
	}
	a := Response{Status: Conflict}
	if d.Reason != ReasonConflict {
		a.Status = DeadMessage
	}
	return x.writeDeadLetter(*d, &Record{Fingerprint: d.Original}, a, Change{}), true
}

func (x *call) process() Decision {
	r, _ := x.b.record(&x.Key)
	if d, ok := x.decideExisting(r); ok {
		return d
	}
	next := x.nextRecord(r)
	if x.isSuperseded(next) {
		return x.markStale(r, next)
	}
	if holder := x.entityHolder(x.Entity, false); holder != nil {
		return respond(waitResponse(r, holder.Lease))
	}
	c := Change{record: next}
	if r != nil { // invalidate the previous fencing token
		c.fence = x.b.fence + 1
		next.Fence = c.fence
	}
	next.State = Completed
	x.advanceEntity(next, &c)
	if p := x.admit(r, next, &c, len(x.Result)); p != nil {
		return reject(p)
	}
	return Decision{Response: responseFor(Processed, next), Run: true, Change: c, recordFailed: x.RecordFailed}
}

func (x *call) begin() Decision {
	r, _ := x.b.record(&x.Key)
	if r != nil && r.Fingerprint == x.Fingerprint && x.holdsGrant(r) {
		return respond(granted(r))
	}
	if d, ok := x.decideExisting(r); ok {
		return d
	}
	next := x.nextRecord(r)
	if x.isSuperseded(next) {
		return x.markStale(r, next)
	}
	lease, p := x.leaseDuration()
	if p != nil {
		return reject(p)
	}
	if holder := x.entityHolder(x.Entity, x.External); holder != nil {
		return respond(waitResponse(r, holder.Lease))
	}
	if x.External {
		if d, done := x.checkExternal(r, next, lease); done {
			return d
		}
	}
	c := x.grant(next, lease)
	if p := x.admit(r, next, &c, 0); p != nil {
		return reject(p)
	}
	return respond(granted(next)).with(c)
}

// grant leases the message to the caller with a new fencing token.
func (x *call) grant(next *Record, lease uint64) Change {
	c := Change{record: next, fence: x.b.fence + 1}
	x.countLostGrant(next)
	next.State, next.Fence, next.Owner, next.Lease = InProgress, c.fence, x.Owner, x.at.Time+lease
	next.Attempts++
	return c
}

// countLostGrant counts the grant that a new one takes over. The loss is blamed on the message only
// if its worker ran nothing else. A worker that asks again for its own grant has not crashed.
func (x *call) countLostGrant(r *Record) {
	if !x.lim.TrackLeases {
		return
	}
	if r.State == InProgress && r.Owner != x.Owner {
		r.LostGrants++
		if r.Alone {
			r.Crashes++
		}
	}
	r.Alone = x.Alone
}

func granted(r *Record) Response {
	a := responseFor(Granted, r)
	a.Until, a.LostGrants, a.Crashes = r.Lease, r.LostGrants, r.Crashes
	if r.External {
		a.Downstream = r.Key.Downstream()
	}
	return a
}

// holdsGrant reports whether the caller holds an unexpired grant for r.
func (x *call) holdsGrant(r *Record) bool {
	return r.State == InProgress && r.Owner == x.Owner && x.at.Time < r.Lease && x.withinWindow(r, 0)
}

// nextRecord returns a copy of r, or a new record if r is nil, updated with the fields of the call.
func (x *call) nextRecord(r *Record) *Record {
	next := &Record{}
	if r != nil {
		*next = *r
	} else {
		next.Key, next.Created = x.Key, x.at.Time
	}
	next.Fingerprint, next.Entity, next.Sequence = x.Fingerprint, x.Entity, x.Sequence
	if x.Correlation != "" {
		next.Correlation = x.Correlation
	}
	next.Since = x.at.Time
	return next
}

// leaseDuration returns the requested lease duration, or the default if the call specifies none.
func (x *call) leaseDuration() (uint64, *Problem) {
	if x.Lease > x.lim.MaxLease {
		return 0, invalid("lease_ms", x.lim.MaxLease)
	}
	if x.Lease == 0 {
		return x.lim.Lease, nil
	}
	return x.Lease, nil
}

// checkExternal checks that a lease for external work would end within the downstream idempotency
// window. If not, it returns the final decision and true.
//
// The lease must fit according to both cluster time and wall time, because cluster time is only a
// lower bound on elapsed time, and the highest wall time seen so far can stall. The window starts
// at the first grant that may have sent a request. The start is the wall time of that grant's own
// log entry, because the highest wall time may come from a clock that was ahead.
func (x *call) checkExternal(r, next *Record, lease uint64) (Decision, bool) {
	next.External = true
	takeover := r != nil && r.External
	if p := x.checkWindow(lease); p != nil && (!takeover || x.lim.TrackFailures) {
		return reject(p), true
	}
	if takeover {
		next.MaybeSent = r.MaybeSent || r.State == InProgress
		next.IdempotencyWindow = min(r.IdempotencyWindow, x.IdempotencyWindow)
		if next.IdempotencyWindow == 0 || !x.withinWindow(next, lease) {
			return x.markUncertain(r), true
		}
		return Decision{}, false
	}
	next.IdempotencyWindow, next.FirstTime, next.FirstWall = x.IdempotencyWindow, x.at.Time, x.at.EntryWall
	if !x.withinWindow(next, lease) {
		return reject(&Problem{ClockBehind, x.lim.MaxSkew, "wall clock of the leader"}), true
	}
	return Decision{}, false
}

// checkWindow rejects an idempotency window that is too short for any attempt.
func (x *call) checkWindow(lease uint64) *Problem {
	for _, minimum := range inboxlimits.WindowMinimums(lease, x.lim.MaxSkew) {
		if x.IdempotencyWindow > 0 && x.IdempotencyWindow < minimum {
			return &Problem{SpanTooShort, minimum, "span_ms"}
		}
	}
	return nil
}

// withinWindow reports whether a lease that starts now would end within r's downstream idempotency
// window. It returns true if r has no window.
func (x *call) withinWindow(r *Record, lease uint64) bool {
	return r.IdempotencyWindow == 0 || (x.at.Wall+lease+x.lim.MaxSkew <= r.FirstWall+r.IdempotencyWindow && x.at.Time+lease <= r.FirstTime+r.IdempotencyWindow)
}

// markUncertain marks a message as uncertain, unless it is already in that state.
func (x *call) markUncertain(r *Record) Decision {
	if r.State == Uncertain {
		return x.replay(r)
	}
	next := *r
	next.State, next.Since = Uncertain, x.at.Time
	return respond(responseFor(UncertainMessage, &next)).with(Change{record: &next})
}

// isSuperseded reports whether another message for the same entity was already applied with the
// same or a higher sequence number.
func (x *call) isSuperseded(r *Record) bool {
	if r.Entity == "" {
		return false
	}
	last, ok := x.b.entities.Get(entityKey{r.ConsumerKey, r.Entity})
	return ok && r.Sequence <= last.Sequence && r.Message != last.Message
}

// markStale records that a message was superseded. A message that may have had an external side
// effect becomes uncertain instead.
func (x *call) markStale(r, next *Record) Decision {
	if r != nil && r.External {
		return x.markUncertain(r)
	}
	applied, _ := x.b.findEntity(next.ConsumerKey, next.Entity)
	if x.SequenceUnset && applied.Sequence == 0 {
		return x.declineUnsequenced(next)
	}
	next.State = Stale
	c := Change{record: next}
	if p := x.admit(r, next, &c, 0); p != nil {
		return reject(p)
	}
	a := responseFor(StaleMessage, next)
	a.SameSequence = applied.Sequence == next.Sequence
	return respond(a).with(c)
}

// declineUnsequenced reports a message as stale without recording that; see [Call.SequenceUnset]. It
// releases the caller's grant, if there is one.
func (x *call) declineUnsequenced(next *Record) Decision {
	d := respond(Response{Status: StaleMessage, SameSequence: true})
	if x.Kind != Complete {
		return d
	}
	next.State, next.Owner, next.Alone = Released, [16]byte{}, false
	return d.with(Change{record: next})
}

// advanceEntity adds an update to c that records r as the last applied message of its entity. It
// does nothing if the entity already has a higher sequence number.
func (x *call) advanceEntity(r *Record, c *Change) {
	if r.Entity == "" {
		return
	}
	if last, ok := x.b.entities.Get(entityKey{r.ConsumerKey, r.Entity}); ok && last.Sequence > r.Sequence {
		return
	}
	c.entity = &Entity{r.ConsumerKey, r.Entity, r.Sequence, r.Message, x.at.Time}
}

// admit checks the quotas for a new message key or entity, and creates the consumer if necessary.
// Existing records are exempt, so that a result is never lost because the inbox is full. A message
// that takes a key closes the dead letters of the key's other bodies.
func (x *call) admit(r, next *Record, c *Change, result int) *Problem {
	if next.Entity != "" && (r == nil || r.Entity != next.Entity) {
		if p := x.checkEntityQuota(); p != nil {
			if _, known := x.b.entities.Get(entityKey{next.ConsumerKey, next.Entity}); !known {
				return p
			}
		}
	}
	if r != nil {
		return nil
	}
	if p := x.checkRecordQuotas(); p != nil {
		return p
	}
	if p := x.checkByteQuotas(next.size()+uint64(result), !next.State.finished()); p != nil {
		return p
	}
	c.closed = x.closeSiblings(next.Fingerprint, (*DeadLetter).pending)
	return x.ensureConsumer(c)
}

// ensureConsumer creates the consumer with the default retention periods if it does not exist. A
// consumer in ScopeUser keeps those periods even if the defaults shrink. A consumer in ScopeHTTP
// cannot be declared, so it is updated to match the current setting.
func (x *call) ensureConsumer(c *Change) *Problem {
	next := Consumer{ConsumerKey: x.ConsumerKey, RetentionPeriods: x.lim.defaultPeriods(x.Scope)}
	switch {
	case x.consumer != nil && (x.Scope != ScopeHTTP || *x.consumer == next):
		return nil
	case x.consumer == nil && uint64(x.b.consumers.Len()) >= x.lim.Consumers:
		return &Problem{Full, x.lim.Consumers, "inbox_consumers"}
	}
	c.consumer = new(next) // allocate only here; most calls return above
	return nil
}

// conflict dead-letters a message whose key belongs to a different message. An HTTP request is only
// rejected, because its sender receives the error directly and would not look for a dead letter.
func (x *call) conflict(r *Record) Decision {
	if x.Scope == ScopeHTTP {
		return respond(responseFor(Conflict, r))
	}
	next := DeadLetter{Key: x.Key, Fingerprint: x.Fingerprint, Reason: ReasonConflict, First: x.at.Time}
	return x.writeDeadLetter(next, r, responseFor(Conflict, r), Change{})
}

// writeDeadLetter creates a dead letter, or counts another delivery of an existing one.
func (x *call) writeDeadLetter(next DeadLetter, r *Record, a Response, c Change) Decision {
	if x.b.pinning {
		next.Entity = cmp.Or(x.Entity, r.entityOf(next.Fingerprint), next.Entity)
	}
	old, ok := x.b.letters.Get(letterKey{next.Key, next.Fingerprint})
	if ok {
		next = x.rejectedAgain(old, &next)
	} else if p := x.admitLetter(&next, &c); p != nil {
		return reject(p)
	}
	if !ok || old.Retried || old.Reason != next.Reason {
		next.Serial = x.newSerial()
	}
	next.Original, next.Last = r.Fingerprint, x.at.Time
	next.Count++
	if x.Correlation != "" {
		next.Correlation = x.Correlation
	}
	if x.Reason != "" {
		next.Text = x.Reason
	}
	x.keepPayload(&next)
	a.WantsPayload = next.PayloadBytes == 0
	c.letter = &next
	return respond(a).with(c)
}

// admitLetter checks the quotas for a new dead letter, unless it takes the place of another.
func (x *call) admitLetter(d *DeadLetter, c *Change) *Problem {
	if c.discard != nil {
		return nil
	}
	if p := x.checkLetterQuota(); p != nil {
		return p
	}
	return x.checkByteQuotas(d.size()+uint64(len(x.Payload)), true)
}

// rejectedAgain returns a copy of the dead letter for a message that is dead-lettered again. If the
// reason has changed, the copy omits any earlier redrive, because that redrive does not resolve the
// new rejection. A replaced message keeps its reason, although it now conflicts with its
// correction. From feature level 4 so does a redriven one, which could otherwise be redriven twice.
func (x *call) rejectedAgain(d, fresh *DeadLetter) DeadLetter {
	next := *d
	next.Entity = cmp.Or(fresh.Entity, d.Entity)
	if d.ReplacedBy != "" || (x.lim.TrackLeases && d.Redrive != "" && fresh.Reason == ReasonConflict) {
		return next
	}
	next.Retried, next.NeverSent = false, fresh.NeverSent
	if next.Reason != fresh.Reason {
		next.Reason, next.Redriven, next.Redrive, next.RedrivenAt = fresh.Reason, "", "", 0
	}
	return next
}

// keepPayload stores a prefix of the call's payload in d, up to the size limit, unless d already
// has a payload.
func (x *call) keepPayload(d *DeadLetter) {
	if d.PayloadBytes == 0 && x.PayloadBytes > 0 {
		kept := min(uint64(len(x.Payload)), x.lim.PayloadBytes)
		d.Payload, d.PayloadBytes = clone(x.Payload[:kept]), x.PayloadBytes
	}
}
