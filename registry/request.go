package registry

import "github.com/kvonce/kvonce/internal/state/canon"

// Command is the operation that a request executes. The state machine implements it with its type
// evaluation.
type Command interface {
	// Fingerprint returns a hash of the command and the request's salt.
	Fingerprint() Fingerprint
	// Evaluate runs the command tentatively. It returns Applied or NotApplied, and the response.
	Evaluate() (Outcome, []byte)
	// Keep commits the effects of Evaluate.
	Keep()
	// Discard rolls back the effects of Evaluate.
	Discard()
}

// Request executes a request at most once. In order, it validates the sequence numbers, records
// activity and progress, rejects an acknowledged request, replays a stored response, checks the
// window, checks ordering, and runs the command.
func (o *OpenClient) Request(at LogPosition, limits Limits, seq uint64, progress Progress, command Command) Decision {
	if !validRequest(seq, progress.First) {
		return refused(Invalid)
	}
	o.recordActivity(at)
	o.acknowledge(progress)
	if decision, isDecided := o.decideWithoutRunning(at, seq, command.Fingerprint()); isDecided {
		return decision
	}
	if o.current.Ordered && seq != o.current.next {
		rejection := refused(OutOfOrder)
		rejection.Expected = o.current.next
		return rejection
	}
	return o.run(at, limits, seq, command)
}

// Cancel makes the outcome of a request final. It replays the stored response if there is one, and
// otherwise prevents the request from ever running. Quotas and ordering do not apply to a
// cancellation.
func (o *OpenClient) Cancel(at LogPosition, seq uint64, progress Progress, fingerprint Fingerprint) Decision {
	if !validRequest(seq, progress.First) {
		return refused(Invalid)
	}
	o.recordActivity(at)
	o.acknowledge(progress)
	if decision, isDecided := o.decideWithoutRunning(at, seq, fingerprint); isDecided {
		return decision
	}
	// A delayed attempt finds this response, and replays it instead of running.
	response := o.newResponse(at, seq, fingerprint)
	response.kind = cancelled
	response.outcome = NotApplied
	o.store(response)
	return response.decision()
}

// validRequest reports whether a request's sequence numbers are in range. A request cannot
// acknowledge its own response, so the first outstanding number is at most its own.
func validRequest(seq, first uint64) bool {
	return validSequence(seq) && first >= 1 && first <= seq
}

// decideWithoutRunning handles the requests that must not be evaluated: those already acknowledged,
// those with a stored response, and those beyond the window. It reports whether one of these cases
// applies.
func (o *OpenClient) decideWithoutRunning(at LogPosition, seq uint64, fingerprint Fingerprint) (Decision, bool) {
	if seq < o.current.First { // Its response has been deleted, so only the client knows the outcome.
		return Decision{Code: Stale, Outcome: Unknown, Index: at.Index, Term: at.Term}, true
	}
	if response, isDuplicate := o.response(seq); isDuplicate {
		return response.replay(fingerprint), true
	}
	if seq-o.current.First >= o.current.Window {
		return limitExceeded(WindowExceeded, o.current.Window), true
	}
	return Decision{}, false
}

// run evaluates the command and stores its response. The effects are kept only together with that
// response, because without it a retry would run the command again.
//
// Limits are checked here, after the duplicate check, so that lowering a limit cannot cause the
// retry of an executed request to be rejected.
func (o *OpenClient) run(at LogPosition, limits Limits, seq uint64, command Command) Decision {
	outcome, encodedResponse := command.Evaluate()
	response := o.newResponse(at, seq, command.Fingerprint())
	response.kind = executed
	response.outcome = outcome
	response.bytes = encodedResponse

	// No acknowledgement can free enough space for such a response, so a final rejection is stored
	// in its place, if the quota allows.
	if limit := limits.MaxResponse(); response.size() > limit {
		response.kind = tooLarge
		response.outcome = NotApplied
		response.bytes = canon.AppendUint(nil, limit)
	}
	if quota := o.exceededQuota(limits, response); quota != 0 {
		command.Discard()
		return limitExceeded(AnswersFull, quota)
	}

	if response.outcome == Applied {
		command.Keep()
	} else {
		command.Discard()
	}
	o.store(response)
	return response.decision()
}

// newResponse returns a response that identifies its request. The caller adds the result.
func (o *OpenClient) newResponse(at LogPosition, seq uint64, fingerprint Fingerprint) *storedResponse {
	return &storedResponse{client: o.current.ID, seq: seq, fingerprint: fingerprint, index: at.Index, term: at.Term}
}

func (o *OpenClient) response(seq uint64) (*storedResponse, bool) {
	return o.registry.responses.Get(responseKey{o.current.ID, seq})
}

// store adds or replaces a response.
func (o *OpenClient) store(response *storedResponse) {
	old, replaced := o.registry.responses.Set(response.key(), response)
	if replaced {
		o.uncountResponse(old)
	}
	o.countResponse(response)
	o.advanceNext()
}

// advanceNext moves Client.next past the sequence numbers that have a stored response. It never
// moves backward, so the amortized cost is one step per response.
func (o *OpenClient) advanceNext() {
	if !o.current.Ordered {
		return
	}
	for {
		if _, isDecided := o.response(o.current.next); !isDecided {
			return
		}
		o.current.next++
	}
}
