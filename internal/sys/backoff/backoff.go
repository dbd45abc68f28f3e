// Package backoff computes exponentially growing delays with jitter, so that callers do not all
// retry at the same time.
package backoff

import (
	"math/rand/v2"
	"time"
)

// Policy is a sequence of retry delays.
type Policy struct{ base, limit time.Duration }

// New returns a policy whose delays start at the base and double until they reach the limit.
func New(base, limit time.Duration) Policy { return Policy{base, limit} }

// Delay returns the delay before attempt n, counted from 0. It is a random duration between d/2 and
// d, where d is the base doubled n times and capped at the limit.
func (p Policy) Delay(n int) time.Duration {
	d := p.limit
	if n = max(n, 0); p.base <= p.limit>>n {
		d = p.base << n
	}
	return d/2 + rand.N(d/2+1)
}
