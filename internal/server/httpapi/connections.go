package httpapi

import (
	"context"
	"net"
	"net/http"
	"strings"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// connKey is the context key of a request's connection.
type connKey struct{}

func withConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// guardSpareConnections marks a connection as in use during each request. On a spare connection, it
// serves one request, and only that of an operator or a probe.
func (a *api) guardSpareConnections(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, limited := r.Context().Value(connKey{}).(*budget.Conn); limited {
			spare := c.Spare()
			if spare {
				w.Header().Set("Connection", "close")
			}
			if spare && !a.fromOperator(r) {
				defer c.Reject()
				(&request{Request: r}).fail(w, reject(kvoncev1.Code_BUSY, budget.ConnectionsFull))
				return
			}
			c.Begin(spare)
			defer c.End(spare)
		}
		next.ServeHTTP(w, r)
	})
}

// fromOperator reports whether a request may use a spare connection. Its handler still checks the
// caller's permissions.
func (a *api) fromOperator(r *http.Request) bool {
	path, isAPI := strings.CutPrefix(idempotencykey.SentPath(r.URL), "/v1/")
	resource, rest, _ := strings.Cut(path, "/")
	action, _, _ := strings.Cut(rest, "/")
	switch {
	case !isAPI:
		return true
	case resource == "watch": // It would hold the slot indefinitely.
		return false
	case applicationRoutes[resource], applicationRoutes[resource+"/"+action]:
		return a.pools.UserOf(access.CredentialsOf(r.Header.Get("Authorization"), transport.NameIn(r.TLS))).Operator
	}
	return true
}

var applicationRoutes = map[string]bool{
	"kv": true, "incr": true, "txn": true, "inbox/process": true, "inbox/begin": true, "clients/register": true,
}
