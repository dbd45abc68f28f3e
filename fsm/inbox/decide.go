package inbox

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
