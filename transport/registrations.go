package transport

import (
	"context"
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/peer"
)

const (
	// RegistrationBurst is how many clients one caller may register at once, such as all of a site after a restart, and RegistrationsPerSecond how
	// many more each second. Beyond them a registration is refused with BUSY.
	RegistrationBurst      = 10_000
	RegistrationsPerSecond = 1000

	// registrationPause is when a caller who was refused should ask again.
	registrationPause = time.Second
	// maxRegistrars bounds the callers that are remembered. When more than that register at the same time, the rest share one allowance.
	maxRegistrars = 10_000
)

// registrations are what each caller may still register.
type registrations struct {
	mu      sync.Mutex
	callers map[string]*rate.Limiter
	swept   time.Time // when those were forgotten who had their whole allowance
}

// allow takes one registration from a caller's allowance.
func (r *registrations) allow(caller string, now time.Time) bool {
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

// registrar names the caller whose allowance a registration takes from: the machine that it comes from, or the network in IPv6, where one machine
// has many addresses.
func registrar(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	host := hostOf(p.Addr)
	if a, err := netip.ParseAddr(host); err == nil && a.Is6() {
		network, _ := a.WithZone("").Prefix(64) // 64 is no more than there are
		return network.String()
	}
	return host
}
