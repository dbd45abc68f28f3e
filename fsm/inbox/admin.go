package inbox

// resolve applies an operator's verdict to an uncertain or stopped message.
func (d *decider) resolve() Decision {
	record, exists := d.inbox.record(&d.call.Key)
	stop, isStopped := d.inbox.Stopped(d.call.Key)
	switch {
	case !exists && isStopped:
		return d.resolveUnrecorded(stop)
	case !exists:
		return reject(&Problem{NotFound, 0, "message_key"})
	case !record.acceptsVerdict(isStopped):
		return reject(&Problem{NotResolvable, 0, "state"})
	case d.at.Time < record.Lease: // The lease holder may still complete the message.
		return reject(&Problem{NotResolvable, record.Lease, "lease"})
	case record.State == Dead:
		return d.resolveDead(record, stop)
	}
	return d.applyVerdict(record, stop)
}

// acceptsVerdict reports whether the message's state lets an operator resolve it. Unless it is
// stopped, that requires an external side effect to be in doubt.
func (r *Record) acceptsVerdict(isStopped bool) bool {
	if r.State.finished() {
		return false
	}
	mayHaveEffect := r.State == Uncertain || r.External
	return isStopped || (mayHaveEffect && r.State != Dead)
}

// applyVerdict resolves a message and ends its stop, which may be nil. It issues a new fencing
// token, so that no earlier worker can complete the message.
func (d *decider) applyVerdict(record *Record, stop *StopRecord) Decision {
	if uint64(len(d.call.Result)) > d.limits.ResultBytes {
		return reject(&Problem{ResultTooLarge, d.limits.ResultBytes, "result"})
	}
	next := *record
	next.Since = d.at.Time
	next.Fence = d.nextFence()
	next.releaseGrant()
	change := Change{record: &next, fence: next.Fence, unstop: stop}
	switch {
	case d.call.Verdict == WasApplied:
		next.State = Completed
		next.Succeeded = true
		next.Result = clone(d.call.Result)
		d.advanceEntity(&next, &change)
		d.settleLetters(record, &change)
	case d.call.Verdict == WasNotApplied:
		next.State = Released
		next.LostGrants = 0
		next.Crashes = 0
		next.clearExternal()
	case record.AnyFingerprint: // The verdict is GivenUp, for a message that was never delivered.
		next.State = Dead
		change.letter = d.unclaimedLetter()
	default:
		next.State = Dead
		decision := d.deadLetterRejected(&next, ReasonResolved, change)
		decision.Response.Status = Changed
		return decision
	}
	return respond(responseFor(Changed, &next)).with(change)
}

// setConsumer declares a consumer's retention periods, or resets them to the defaults.
func (d *decider) setConsumer() Decision {
	old, known := d.consumer, d.consumer != nil
	if !known && !d.call.Declared {
		return respond(Response{Status: Changed})
	}
	if !known && uint64(d.inbox.consumers.Len()) >= d.limits.Consumers {
		return reject(&Problem{Full, d.limits.Consumers, "inbox_consumers"})
	}
	defaults := d.limits.defaultPeriods(d.call.Scope)
	next := &Consumer{ConsumerKey: d.call.ConsumerKey, Declared: d.call.Declared, RetentionPeriods: defaults}
	if d.call.Declared {
		next.RetentionPeriods = d.call.Periods.withDefaults(defaults.Retention)
		if problem := next.RetentionPeriods.check(); problem != nil {
			return reject(problem)
		}
	}
	if known && *old == *next {
		return respond(Response{Status: Changed})
	}
	return respond(Response{Status: Changed}).with(Change{consumer: next})
}

// defaultPeriods returns the retention periods of an undeclared consumer in scope s.
func (l *Limits) defaultPeriods(s Scope) RetentionPeriods {
	if s == ScopeHTTP {
		return RetentionPeriods{}.withDefaults(l.HTTPRetention)
	}
	return RetentionPeriods{}.withDefaults(l.Retention)
}

// withDefaults returns s with its unset retention periods replaced by their defaults.
func (s RetentionPeriods) withDefaults(retention uint64) RetentionPeriods {
	if s.Retention == 0 {
		s.Retention = retention
	}
	if s.ResultRetention == 0 {
		s.ResultRetention = s.Retention
	}
	if s.EntityRetention == 0 {
		s.EntityRetention = s.Retention
	}
	return s
}

// check rejects retention periods that are out of range, or that are so short that a redelivered
// message could be mistaken for a new one.
func (s *RetentionPeriods) check() *Problem {
	switch {
	case s.Retention == 0 || s.Retention > maxDuration:
		return invalid("retention_ms", maxDuration)
	case s.Horizon > 0 && s.Retention <= s.Horizon:
		return &Problem{RetentionTooShort, s.Horizon, "retention_ms"}
	case s.Horizon > 0 && s.EntityRetention <= s.Horizon:
		return &Problem{RetentionTooShort, s.Horizon, "entity_retention_ms"}
	case s.ResultRetention == 0 || s.ResultRetention > s.Retention:
		return invalid("result_retention_ms", s.Retention)
	case s.EntityRetention == 0 || s.EntityRetention > maxDuration:
		return invalid("entity_retention_ms", maxDuration)
	}
	return nil
}

// deadLetter returns the dead letter that the call names.
func (d *decider) deadLetter() (*DeadLetter, *Problem) {
	letter, ok := d.inbox.letters.Get(letterKey{d.call.Key, d.call.Fingerprint})
	if !ok {
		return nil, &Problem{NotFound, 0, "dead letter"}
	}
	return letter, nil
}

// redrive releases a dead letter for republishing under a new message key. A dead letter can be
// redriven only once; a retry of the same request gets the same response.
func (d *decider) redrive() Decision {
	letter, problem := d.deadLetter()
	if problem != nil {
		return reject(problem)
	}
	if letter.Retried {
		return reject(&Problem{KeyTaken, 0, DetailRetried})
	}
	if letter.ReplacedBy != "" {
		return reject(&Problem{KeyTaken, 0, DetailReplaced})
	}
	response := Response{Status: Changed, Payload: letter.Payload, PayloadBytes: letter.PayloadBytes}
	if letter.Redrive != "" {
		if letter.Redrive != d.call.RedriveKey || letter.Redriven != d.call.NewMessage {
			return reject(&Problem{KeyTaken, 0, "redrive_key"})
		}
		return respond(response)
	}
	if _, taken := d.inbox.record(&Key{d.call.ConsumerKey, d.call.NewMessage}); taken {
		return reject(&Problem{KeyTaken, 0, "new_message_key"})
	}
	next := *letter
	next.Redriven = d.call.NewMessage
	next.Redrive = d.call.RedriveKey
	next.RedrivenAt = d.at.Time
	closed := d.closeSiblings(letter.Fingerprint, (*DeadLetter).open)
	return respond(response).with(Change{letter: &next, closed: closed})
}

// discard deletes a dead letter.
func (d *decider) discard() Decision {
	letter, problem := d.deadLetter()
	if problem != nil {
		return reject(problem)
	}
	change := Change{discard: &letterKey{letter.Key, letter.Fingerprint}}
	if letter.Redrive != "" { // see siblingRedriven, which will no longer find it
		change.closed = d.closeSiblings(letter.Fingerprint, (*DeadLetter).open)
	}
	return respond(Response{Status: Changed}).with(change)
}

// attach adds the call's payload to a dead letter that has none.
func (d *decider) attach() Decision {
	letter, problem := d.deadLetter()
	if problem != nil {
		return reject(problem)
	}
	next := *letter
	d.keepPayload(&next)
	if problem := d.checkByteQuotas(uint64(len(next.Payload)-len(letter.Payload)), true); problem != nil {
		return reject(problem)
	}
	return respond(Response{Status: Changed}).with(Change{letter: &next})
}
