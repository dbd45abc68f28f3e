package httpapi

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/problem"
)

const (
	crossOrigin httpOnlyCode = "CROSS_ORIGIN"
	foreignHost httpOnlyCode = "FOREIGN_HOST"
)

// checkOrigin rejects cross-site request forgery and DNS rebinding. It needs no configuration.
func checkOrigin(next http.Handler) http.Handler {
	var origins http.CrossOriginProtection
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var p *problem.Details
		if loopback, _ := r.Context().Value(loopbackKey{}).(bool); loopback && !isIPOrLocalhost(r.Host) {
			p = reject(foreignHost, "host %s is not allowed on a loopback listener; use localhost or an IP address", r.Host)
		} else if err := origins.Check(r); err != nil {
			// The check uses Sec-Fetch-Site and Origin, which a web page cannot forge. It allows
			// GET, HEAD and OPTIONS, which have no side effects in this API.
			p = reject(crossOrigin, "cross-origin writes are not allowed: %v", err)
		}
		if p == nil {
			next.ServeHTTP(w, r)
			return
		}
		(&request{Request: r}).fail(w, p)
	})
}

// loopbackKey is the context key that records whether the listener is bound to a loopback address.
type loopbackKey struct{}

// listenerContext returns the base context for all requests that arrive on a listener.
func listenerContext(l net.Listener) context.Context {
	address, err := netip.ParseAddrPort(fmt.Sprint(l.Addr()))
	return context.WithValue(context.Background(), loopbackKey{}, err == nil && address.Addr().IsLoopback())
}

// isIPOrLocalhost reports whether a Host header is an IP address or localhost. Any other name could
// belong to a website whose owner has pointed it at this machine (DNS rebinding), so that the
// browser treats the node as part of that site. An empty Host is allowed, because browsers always
// send one.
func isIPOrLocalhost(host string) bool {
	name := host
	if withoutPort, _, err := net.SplitHostPort(host); err == nil {
		name = withoutPort
	}
	_, err := netip.ParseAddr(strings.Trim(name, "[]"))
	return err == nil || name == "" || strings.EqualFold(strings.TrimSuffix(name, "."), "localhost")
}
