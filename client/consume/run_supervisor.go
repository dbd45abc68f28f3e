package consume

import "context"

// supervisor holds what the loop knows about the attempts of one delivery, and makes the decisions
// that a store delegates to the loop. Only the message's own goroutine uses it.
type supervisor struct {
	*pendingMessage
	runner     *runner
	task       Task
	interrupts [2]context.Context
	tracked    bool
	suspicion  suspicion
	// failed reports that the handler failed in the latest attempt.
	failed  bool
	attempt uint64   // the breaker's number for the latest attempt
	counted uint64   // the failures of this delivery that were counted
	failing *failing // nil until the breaker has recorded a failure
}

func (r *runner) supervise(p *pendingMessage) *supervisor {
	s := &supervisor{pendingMessage: p, runner: r, interrupts: [...]context.Context{r.active, p.Ownership},
		tracked: p.Redelivered && r.config.maxCrashes > 0}
	if err := p.Message.Validate(); err != nil {
		s.task = func(context.Context) Attempt { return Attempt{Action: ActionDeadLetter, Err: err} }
	} else {
		s.task = r.store.NewTask(p.Message, s)
	}
	return s
}

func (s *supervisor) Interrupts() []context.Context { return s.interrupts[:] }

func (s *supervisor) Tracked() bool { return s.tracked }

func (s *supervisor) Judge(err error, counted uint64) Consequence {
	s.failed = true
	s.suspicion.cleared = true
	if HandlerGaveUp(err) {
		return RejectMessage
	}
	inherited := counted - min(counted, s.counted)
	if outage := s.runner.breaker.recordFailure(s, inherited, err); outage || IsRetryLater(err) {
		return ExcuseFailure
	}
	s.counted++
	return CountFailure
}
