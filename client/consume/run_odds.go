package consume

// oddsWindow is roughly how many recent attempts a success rate describes.
const oddsWindow = 50

// odds tells an unreliable dependency from bad messages. If the dependency is at fault, a retry is
// as likely to succeed as a first attempt. If the messages are, it is much less likely.
type odds struct {
	first, retries successRate
	// transient reports that retries succeeded at least half as often as first attempts. Only a
	// success updates it, because attempts during an outage say nothing about the messages.
	transient bool
}

func (o *odds) record(retry, succeeded bool) {
	if retry {
		o.retries.record(succeeded)
	} else {
		o.first.record(succeeded)
	}
	if succeeded {
		o.transient = o.retries.value > o.first.value/2
	}
}

// successRate is a moving average, which is 0 before the first attempt.
type successRate struct{ value, attempts float64 }

func (r *successRate) record(succeeded bool) {
	r.attempts = min(r.attempts+1, oddsWindow)
	if r.value -= r.value / r.attempts; succeeded {
		r.value += 1 / r.attempts
	}
}
