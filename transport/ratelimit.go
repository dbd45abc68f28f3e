package transport

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// registrationRetryAfter is how long a rate-limited caller should wait before retrying.
const registrationRetryAfter = time.Second

// UserNamer is an optional Backend interface that enables per-user registration rate limits.
type UserNamer interface {
	// UserOf returns the authenticated user, or "" if there is none. It must not block.
	UserOf(Caller) string
}

// LimitRegistration applies the rate limit and returns a rejection or nil. Each authenticated user
// has a separate limit, so that anonymous callers behind the same proxy cannot exhaust a user's
// limit. So do a caller's kvclient commands, so that its applications cannot lock out an operator.
//
// The limit is part of the node's pools, so it covers all ports together.
func LimitRegistration(b Backend, pools *budget.Node, c Caller, m *kvoncev1.Register) *kvoncev1.Response {
	key := cmp.Or(c.Registrar, registrarAt(c.Credentials.Address))
	if users, ok := b.(UserNamer); ok {
		if name := users.UserOf(c); name != "" {
			key = "user " + name
		}
	}
	if kvoncev1.IsOneShot(m.GetName(), m.GetTtlMs()) {
		key = "kvclient commands of " + key
	}
	if pools.RegistrationRate.Allow(key, time.Now()) {
		return nil
	}
	pools.Registrations.Add(1)
	out := reject(kvoncev1.Code_BUSY, "client registration rate limit exceeded for "+key+"; reuse clients or retry later")
	out.RetryAfterMs = uint64(registrationRetryAfter.Milliseconds())
	return out
}

// registrar returns the rate limit key of an anonymous caller: its IP address or, for IPv6, its /64
// network, because one IPv6 host can have many addresses.
func registrar(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	return registrarAt(p.Addr.String())
}

func registrarAt(address string) string {
	host := hostIn(address)
	if a, err := netip.ParseAddr(host); err == nil && a.Is6() {
		network, _ := a.WithZone("").Prefix(64) // cannot fail: 64 is a valid IPv6 prefix length
		return network.String()
	}
	return host
}

func hostOf(addr net.Addr) string { return hostIn(addr.String()) }

func hostIn(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}
