package consume

const (
	// oddsWindow is roughly how many recent attempts a success rate describes.
	oddsWindow = 50
	// Later retries begin seconds after the first failures. Until there are enough of them, the first
	// retries stand in, as priorAttempts attempts. Their rate is discounted, because they also succeed
	// for messages that only ever fail once, which says nothing about a message that has failed twice.
	priorAttempts = 5
	priorDiscount = 2.0 / 3
)

// odds tells an unreliable dependency from bad messages. If the dependency is at fault, a retry is
// as likely to succeed as a first attempt. If the messages are, it is much less likely.
//
// Both can be at fault at once. A message is therefore compared only with messages that have failed
// as often: once, or repeatedly.
type odds struct {
	firstAttempts, firstRetries, laterRetries successRate
	// These report that the retries after one failure, or after several, succeeded at least half as
	// often as first attempts. Only a success updates them, because attempts during an outage say
	// nothing about the messages.
	singleIsTransient, repeatedIsTransient bool
}

// record adds an attempt of a message that had already failed earlierFailures times.
func (o *odds) record(earlierFailures uint64, succeeded bool) {
	switch earlierFailures {
	case 0:
		o.firstAttempts.record(succeeded)
	case 1:
		o.firstRetries.record(succeeded)
	default:
		o.laterRetries.record(succeeded)
	}
	if succeeded {
		threshold := o.firstAttempts.value / 2
		o.singleIsTransient = o.firstRetries.value > threshold
		o.repeatedIsTransient = o.laterRetries.withPrior(priorDiscount*o.firstRetries.value) > threshold
	}
}

// transient reports whether an unreliable dependency explains that many failures of one message.
func (o *odds) transient(failures uint64) bool {
	if failures > 1 {
		return o.repeatedIsTransient
	}
	return o.singleIsTransient
}

// successRate is a moving average, which is 0 before the first attempt.
type successRate struct{ value, attempts float64 }

func (r *successRate) record(succeeded bool) {
	r.attempts = min(r.attempts+1, oddsWindow)
	r.value -= r.value / r.attempts
	if succeeded {
		r.value += 1 / r.attempts
	}
}

// withPrior returns the rate as if priorAttempts further attempts had succeeded at the rate prior.
func (r *successRate) withPrior(prior float64) float64 {
	successes := r.value*r.attempts + prior*priorAttempts
	return successes / (r.attempts + priorAttempts)
}
