package transport

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/peer"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// RegistrationBurst and RegistrationsPerSecond limit the rate at which each caller can register
	// clients. The burst is large enough for all clients at a site to restart at once. Above the
	// limit, registration fails with BUSY.
	RegistrationBurst      = 10_000
	RegistrationsPerSecond = 1000

	// registrationRetryAfter is how long a rate-limited caller should wait before retrying.
	registrationRetryAfter = time.Second
	// maxRegistrars limits the number of callers that have their own token bucket. Further callers
	// share one bucket.
	maxRegistrars = 10_000
)

// UserNamer is an optional Backend interface that enables per-user registration rate limits.
type UserNamer interface {
	// UserOf returns the authenticated user, or "" if there is none. It must not block.
	UserOf(Caller) string
}

// limitRegistration applies the rate limit and returns a rejection or nil. Each authenticated user
// has a separate limit, so that anonymous callers behind the same proxy cannot exhaust a user's
// limit. So do a caller's kvclient commands, so that its applications cannot lock out an operator.
func (s *Server) limitRegistration(c Caller, m *kvoncev1.Register) *kvoncev1.Response {
	key := c.Registrar
	if users, ok := s.backend.(UserNamer); ok {
		if name := users.UserOf(c); name != "" {
			key = "user " + name
		}
	}
	if kvoncev1.IsOneShot(m.GetName(), m.GetTtlMs()) {
		key = "kvclient commands of " + key
	}
	if s.registrations.allow(key, time.Now()) {
		return nil
	}
	s.pools.Registrations.Add(1)
	out := reject(kvoncev1.Code_BUSY, "client registration rate limit exceeded for "+key+"; reuse clients or retry later")
	out.RetryAfterMs = uint64(registrationRetryAfter.Milliseconds())
	return out
}

// registrationLimiter holds a token bucket per caller.
type registrationLimiter struct {
	mu      sync.Mutex
	callers map[string]*rate.Limiter
	swept   time.Time // when full buckets were last evicted
}

// allow takes one token from a caller's bucket, and reports whether one was available.
func (r *registrationLimiter) allow(caller string, now time.Time) bool {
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

// registrar returns the rate limit key of an anonymous caller: its IP address or, for IPv6, its /64
// network, because one IPv6 host can have many addresses.
func registrar(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	host := hostOf(p.Addr)
	if a, err := netip.ParseAddr(host); err == nil && a.Is6() {
		network, _ := a.WithZone("").Prefix(64) // cannot fail: 64 is a valid IPv6 prefix length
		return network.String()
	}
	return host
}

func hostOf(addr net.Addr) string {
	if host, _, err := net.SplitHostPort(addr.String()); err == nil {
		return host
	}
	return addr.String()
}
