package client

import (
	"math/rand/v2"
	"time"
)

// backoff computes exponentially growing delays with jitter, so that clients do not all retry at
// the same time.
type backoff struct{ base, limit time.Duration }

// delay returns the delay before attempt n, counted from 0. It is a random duration between d/2 and
// d, where d is base doubled n times and capped at limit.
func (b backoff) delay(n int) time.Duration {
	d := b.limit
	if n = max(n, 0); b.base <= b.limit>>n {
		d = b.base << n
	}
	return d/2 + rand.N(d/2+1)
}
