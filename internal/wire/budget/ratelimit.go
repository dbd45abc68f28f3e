package budget

import (
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	// RegistrationBurst and RegistrationsPerSecond are the size and the refill rate of each bucket.
	// The burst is large enough for all clients at a site to restart at once.
	RegistrationBurst      = 10_000
	RegistrationsPerSecond = 1000

	// maxRegistrars limits the number of callers that have their own token bucket. Further callers
	// share one bucket.
	maxRegistrars = 10_000
)

// RegistrationLimiter limits the rate of client registrations with a token bucket per caller.
type RegistrationLimiter struct {
	mu      sync.Mutex
	callers map[string]*rate.Limiter
	swept   time.Time // when full buckets were last evicted
}

// Allow takes one token from a caller's bucket, and reports whether one was available.
func (r *RegistrationLimiter) Allow(caller string, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.callers) >= maxRegistrars && now.Sub(r.swept) >= time.Second {
		r.swept = now
		maps.DeleteFunc(r.callers, func(_ string, l *rate.Limiter) bool { return l.TokensAt(now) >= RegistrationBurst })
	}
	if len(r.callers) >= maxRegistrars && r.callers[caller] == nil {
		caller = ""
	}
	l := r.callers[caller]
	if l == nil {
		if r.callers == nil {
			r.callers = map[string]*rate.Limiter{}
		}
		l = rate.NewLimiter(RegistrationsPerSecond, RegistrationBurst)
		r.callers[caller] = l
	}
	return l.AllowN(now, 1)
}
