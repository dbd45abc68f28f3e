package inbox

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

// replay responds to a delivery of a message that must not run again.
func (d *decider) replay(record *Record) Decision {
	response := replayResponse(record)
	if record.State.terminal() {
		response.Until = record.Since + d.inbox.retentionFor(record.ConsumerKey, KindRecord)
	}
	return Decision{Response: response, Stored: record.Response, Succeeded: record.Succeeded}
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
