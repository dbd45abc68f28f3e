package inbox

// resolve applies an operator's verdict to an uncertain or stopped message.
func (x *call) resolve() Decision {
	r, ok := x.b.record(&x.Key)
	s, stopped := x.b.Stopped(x.Key)
	switch {
	case !ok && stopped:
		return x.resolveUnrecorded(s)
	case !ok:
		return reject(&Problem{NotFound, 0, "message_key"})
	case r.State != Uncertain && !r.External && !stopped, r.State.finished(), r.State == Dead && !stopped:
		return reject(&Problem{NotResolvable, 0, "state"})
	case x.at.Time < r.Lease: // the lease holder may still complete the message
		return reject(&Problem{NotResolvable, r.Lease, "lease"})
	case r.State == Dead:
		return x.resolveDead(r, s)
	}
	return x.applyVerdict(r, s)
}

// applyVerdict resolves r and ends its stop s, which may be nil. It issues a new fencing token, so
// that no earlier worker can complete the message.
func (x *call) applyVerdict(r *Record, s *StopRecord) Decision {
	if uint64(len(x.Result)) > x.lim.ResultBytes {
		return reject(&Problem{ResultTooLarge, x.lim.ResultBytes, "result"})
	}
	next := *r
	next.Since, next.Fence, next.Owner, next.Alone = x.at.Time, x.b.fence+1, [16]byte{}, false
	c := Change{record: &next, fence: next.Fence, unstop: s}
	switch {
	case x.Verdict == WasApplied:
		next.State, next.Succeeded, next.Result = Completed, true, clone(x.Result)
		x.advanceEntity(&next, &c)
		x.settleLetters(r, &c)
	case x.Verdict == WasNotApplied:
		next.State, next.LostGrants, next.Crashes = Released, 0, 0
		next.clearExternal()
	case r.AnyFingerprint:
		next.State, c.letter = Dead, x.unclaimedLetter()
	default:
		next.State = Dead
		d := x.deadLetterRejected(&next, ReasonResolved, c)
		d.Response.Status = Changed
		return d
	}
	return respond(responseFor(Changed, &next)).with(c)
}

func (x *call) setConsumer() Decision {
	old, known := x.consumer, x.consumer != nil
	if !known && !x.Declared {
		return respond(Response{Status: Changed})
	}
	if !known && uint64(x.b.consumers.Len()) >= x.lim.Consumers {
		return reject(&Problem{Full, x.lim.Consumers, "inbox_consumers"})
	}
	next := &Consumer{ConsumerKey: x.ConsumerKey, Declared: x.Declared, RetentionPeriods: x.lim.defaultPeriods(x.Scope)}
	if x.Declared {
		next.RetentionPeriods = x.Periods.withDefaults(x.lim.defaultPeriods(x.Scope).Retention)
		if p := next.RetentionPeriods.check(); p != nil {
			return reject(p)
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

func (x *call) deadLetter() (*DeadLetter, *Problem) {
	d, ok := x.b.letters.Get(letterKey{x.Key, x.Fingerprint})
	if !ok {
		return nil, &Problem{NotFound, 0, "dead letter"}
	}
	return d, nil
}

// redrive releases a dead letter for republishing under a new message key. A dead letter can be
// redriven only once; a retry of the same request gets the same response.
func (x *call) redrive() Decision {
	d, p := x.deadLetter()
	if p != nil {
		return reject(p)
	}
	if d.Retried {
		return reject(&Problem{KeyTaken, 0, DetailRetried})
	}
	if d.ReplacedBy != "" {
		return reject(&Problem{KeyTaken, 0, DetailReplaced})
	}
	a := Response{Status: Changed, Payload: d.Payload, PayloadBytes: d.PayloadBytes}
	if d.Redrive != "" {
		if d.Redrive != x.RedriveKey || d.Redriven != x.NewMessage {
			return reject(&Problem{KeyTaken, 0, "redrive_key"})
		}
		return respond(a)
	}
	if _, taken := x.b.record(&Key{x.ConsumerKey, x.NewMessage}); taken {
		return reject(&Problem{KeyTaken, 0, "new_message_key"})
	}
	next := *d
	next.Redriven, next.Redrive, next.RedrivenAt = x.NewMessage, x.RedriveKey, x.at.Time
	return respond(a).with(Change{letter: &next, closed: x.closeSiblings(d.Fingerprint, (*DeadLetter).open)})
}

func (x *call) discard() Decision {
	d, p := x.deadLetter()
	if p != nil {
		return reject(p)
	}
	c := Change{discard: &letterKey{d.Key, d.Fingerprint}}
	if d.Redrive != "" { // see siblingRedriven, which will no longer find it
		c.closed = x.closeSiblings(d.Fingerprint, (*DeadLetter).open)
	}
	return respond(Response{Status: Changed}).with(c)
}

func (x *call) attach() Decision {
	d, p := x.deadLetter()
	if p != nil {
		return reject(p)
	}
	next := *d
	x.keepPayload(&next)
	if p := x.checkByteQuotas(uint64(len(next.Payload)-len(d.Payload)), true); p != nil {
		return reject(p)
	}
	return respond(Response{Status: Changed}).with(Change{letter: &next})
}
