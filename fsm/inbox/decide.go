package inbox

// Decision holds the response to a call and the pending state change, which [Inbox.Commit] applies.
type Decision struct {
	Response Response
	// Problem is set if the call was rejected. In that case, the Response field is meaningless.
	Problem *Problem
	// Run is true if the caller must run the transaction and call [Decision.Ran] before committing.
	// The change then holds the message's completed record, which still lacks its result.
	Run bool
	// Stored and Succeeded are set for a duplicate. Stored is the encoded response to the original
	// transaction, and Succeeded reports whether that transaction's comparisons succeeded.
	Stored    []byte
	Succeeded bool
	Change    Change

	// recordFailed completes the message even if the comparisons of its transaction fail.
	recordFailed bool
}

// reject returns the decision for a call that is rejected, and changes nothing.
func reject(problem *Problem) Decision { return Decision{Problem: problem} }

// respond returns a decision that runs no transaction. It changes nothing, unless with follows.
func respond(response Response) Decision { return Decision{Response: response} }

func (d Decision) with(change Change) Decision {
	d.Change = change
	return d
}

// RecordFailed makes [Decision.Ran] complete the message even if it is given failed comparisons.
func (d *Decision) RecordFailed() { d.recordFailed = true }

// Ran records the message's result, the transaction's encoded response, and whether the
// transaction's comparisons succeeded. It returns a problem if the result and the response together
// exceed limits.ResultBytes. The caller must not modify the response slice afterwards.
func (d *Decision) Ran(limits *Limits, result, response []byte, succeeded bool) *Problem {
	if !succeeded && !d.recordFailed { // The message stays unrecorded, so a later delivery can run.
		d.Response = Response{Status: CompareFailed}
		d.Change = Change{}
		return nil
	}
	if uint64(len(result)+len(response)) > limits.ResultBytes {
		return &Problem{ResultTooLarge, limits.ResultBytes, "result"}
	}
	record := d.Change.record
	record.Result = clone(result)
	record.Response = response
	record.Succeeded = succeeded
	d.Response.Result = record.Result
	return nil
}

// decider holds everything that the decision on one call depends on. Its methods never modify the
// inbox. In them, record is the message's stored record, or nil if it has none, and next is the
// record that will replace it.
type decider struct {
	call *Call
	// consumer is the record of the call's consumer, or nil if the inbox has none.
	consumer *Consumer
	inbox    *Inbox
	at       Moment
	limits   Limits
}

// Decide evaluates a call without applying it. The caller must commit or discard the resulting
// change before calling Decide again. To save memory, Decide may replace the call's consumer name
// with an equal string.
func (b *Inbox) Decide(at Moment, limits *Limits, call *Call) Decision {
	if problem := call.Check(); problem != nil {
		return reject(problem)
	}
	d := &decider{call: call, inbox: b, at: at, limits: *limits}
	if consumer, isKnown := b.consumer(call.ConsumerKey); isKnown {
		d.consumer = consumer
		call.ConsumerKey = consumer.ConsumerKey // The consumer's records then share one name string.
	}
	decision := d.decide()
	if !limits.TrackFailures { // The responses of earlier feature levels lack these fields.
		decision.Response.MaybeSent = false
		decision.Response.SameSequence = false
	}
	if next := decision.Change.record; limits.DropEndedLeases && next != nil && next.State.finished() {
		// The inbox retains very many of these records, and the random owner does not compress.
		next.releaseGrant()
		next.Lease = 0
	}
	return decision
}

// decide checks the conditions that several kinds of call share, and then calls the method for the
// call's kind.
func (d *decider) decide() Decision {
	isDelivery := d.call.Kind == Process || d.call.Kind == Begin
	if isDelivery && d.inbox.Paused(d.call.ConsumerKey) {
		// A pause is reported like an exhausted quota, because the worker must wait in both cases.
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

// nextFence returns the fencing token that follows the last one issued. Storing it in a change
// invalidates the message's earlier tokens.
func (d *decider) nextFence() uint64 { return d.inbox.fence + 1 }
