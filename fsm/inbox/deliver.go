package inbox

// process decides a Process call. If the message may run, the decision asks the state machine to
// run its transaction, and holds the record that is committed together with the transaction's
// effects.
func (d *decider) process() Decision {
	record, _ := d.inbox.record(&d.call.Key)
	if decision, isDecided := d.decideExisting(record); isDecided {
		return decision
	}
	next := d.nextRecord(record)
	if d.isSuperseded(next) {
		return d.markStale(record, next)
	}
	const external = false // A transaction has no external side effects.
	if holder := d.entityHolder(d.call.Entity, external); holder != nil {
		return respond(waitResponse(record, holder.Lease))
	}

	next.State = Completed
	change := Change{record: next}
	if record != nil { // A worker may still hold the token of an expired grant.
		change.fence = d.nextFence()
		next.Fence = change.fence
	}
	d.advanceEntity(next, &change)
	if problem := d.admit(record, next, &change, len(d.call.Result)); problem != nil {
		return reject(problem)
	}
	return d.runTransaction(change)
}

// runTransaction returns the decision to run the call's transaction, and then to commit a change
// that completes the message.
func (d *decider) runTransaction(change Change) Decision {
	return Decision{
		Response:     responseFor(Processed, change.record),
		Run:          true,
		Change:       change,
		recordFailed: d.call.RecordFailed,
	}
}

// begin decides a Begin call. If the message may run, the caller gets a grant: a lease with a new
// fencing token.
func (d *decider) begin() Decision {
	record, _ := d.inbox.record(&d.call.Key)
	isSameMessage := record != nil && record.Fingerprint == d.call.Fingerprint
	if isSameMessage && d.holdsGrant(record) { // The call is a retry, so it gets the same grant.
		return respond(granted(record))
	}
	if decision, isDecided := d.decideExisting(record); isDecided {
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
		if decision, isDecided := d.checkExternal(record, next, lease); isDecided {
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
	if decision, isStopped := d.decideStopped(record); isStopped {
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
	case record.External && !d.call.External:
		// The caller would not send the downstream key, so a retry is unsafe.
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
	letter, hasLetter := d.inbox.letters.Get(letterKey{d.call.Key, d.call.Fingerprint})
	if !hasLetter {
		return d.claimLetter(nil)
	}
	if letter.Retried { // An operator has allowed the message to run again.
		return Decision{}, false
	}
	response := Response{Status: Conflict}
	if letter.Reason != ReasonConflict {
		response.Status = DeadMessage
	}
	original := &Record{Fingerprint: letter.Original} // stands in for the expired record
	return d.writeDeadLetter(*letter, original, response, Change{}), true
}

// replay responds to a delivery of a message that must not run again.
func (d *decider) replay(record *Record) Decision {
	response := replayResponse(record)
	if record.State.terminal() {
		response.Until = record.Since + d.inbox.retentionFor(record.ConsumerKey, KindRecord)
	}
	return Decision{Response: response, Stored: record.Response, Succeeded: record.Succeeded}
}

// nextRecord returns a copy of the stored record, or a new one if there is none, updated with the
// fields of the call.
func (d *decider) nextRecord(record *Record) *Record {
	next := &Record{}
	if record != nil {
		*next = *record
	} else {
		next.Key = d.call.Key
		next.Created = d.at.Time
	}
	next.Fingerprint = d.call.Fingerprint
	next.Entity = d.call.Entity
	next.Sequence = d.call.Sequence
	if d.call.Correlation != "" {
		next.Correlation = d.call.Correlation
	}
	next.Since = d.at.Time
	return next
}

// admit checks the quotas for a new message key or entity, and creates the consumer if necessary.
// Existing records are exempt, so that a result is never lost because the inbox is full. A message
// that takes a key closes the dead letters of the key's other bodies, so that an operator can no
// longer retry them under this key.
func (d *decider) admit(record, next *Record, change *Change, resultBytes int) *Problem {
	joinsEntity := next.Entity != "" && (record == nil || record.Entity != next.Entity)
	if joinsEntity {
		if problem := d.admitEntity(next); problem != nil {
			return problem
		}
	}
	if record != nil {
		return nil
	}
	if problem := d.checkRecordQuotas(); problem != nil {
		return problem
	}
	growth := next.size() + uint64(resultBytes)
	staysInMemory := !next.State.finished()
	if problem := d.checkByteQuotas(growth, staysInMemory); problem != nil {
		return problem
	}
	change.closed = d.closeSiblings(next.Fingerprint, (*DeadLetter).pending)
	return d.ensureConsumer(change)
}

// admitEntity applies the quota for entities, unless the message's entity exists. It checks the
// quota first, which usually saves the lookup.
func (d *decider) admitEntity(next *Record) *Problem {
	problem := d.checkEntityQuota()
	if problem == nil {
		return nil
	}
	if _, exists := d.inbox.findEntity(next.ConsumerKey, next.Entity); exists {
		return nil
	}
	return problem
}

// ensureConsumer creates the consumer with the default retention periods if it does not exist. A
// consumer in ScopeUser keeps those periods even if the defaults shrink. A consumer in ScopeHTTP
// cannot be declared, so it is updated to match the current setting.
func (d *decider) ensureConsumer(change *Change) *Problem {
	next := Consumer{ConsumerKey: d.call.ConsumerKey, RetentionPeriods: d.limits.defaultPeriods(d.call.Scope)}
	if d.consumer != nil {
		isOutdated := d.call.Scope == ScopeHTTP && *d.consumer != next
		if !isOutdated {
			return nil
		}
	} else if uint64(d.inbox.consumers.Len()) >= d.limits.Consumers {
		return &Problem{Full, d.limits.Consumers, "inbox_consumers"}
	}
	change.consumer = new(next) // Allocate only here, because most calls return above.
	return nil
}
