package transport

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync/atomic"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	secretBytes    = 16
	clusterIDBytes = 16
)

// Caller identifies the sender of a request.
type Caller struct {
	// ClientID is the ID of the registered client. It is 0 for a caller that only registers, reads
	// or sends unregistered commands. The ID is not authenticated until the client registry checks
	// Verifier.
	ClientID uint64
	// Verifier is the SHA-256 hash of the client's secret. It is zero if ClientID is 0.
	Verifier [sha256.Size]byte
	// Registrar is the host or IPv6 network of an anonymous caller. It selects the rate limit that
	// applies to the caller's registrations.
	Registrar string
	// Credentials holds the caller's credentials: a token, a client certificate, or both.
	Credentials access.Credentials
	// Session is a number that no other session of this process has, or 0 for a request outside a
	// session. It distinguishes callers that share a connection.
	Session uint64
}

// lastSession is the most recently assigned Caller.Session.
var lastSession atomic.Uint64

// greet validates the format of a Hello message, and then asks the backend to check the cluster ID.
// The returned Caller is valid only if the code in the Welcome message is OK.
func (s *Server) greet(ctx context.Context, h *kvoncev1.Hello) (Caller, *kvoncev1.Welcome) {
	if err := checkHello(h); err != nil {
		s.pools.InvalidRequests.Add(1)
		return Caller{}, rejectHello(err.Error())
	}
	c := Caller{Registrar: registrar(ctx), Credentials: CredentialsOf(ctx), Session: lastSession.Add(1)}
	if h.GetClientId() != 0 {
		c.ClientID, c.Verifier = h.GetClientId(), sha256.Sum256(h.GetSecret())
	}
	return c, s.backend.Welcome(h)
}

func checkHello(h *kvoncev1.Hello) error {
	if n := len(h.GetIncarnation()); n != 0 && n != clusterIDBytes {
		return fmt.Errorf("hello: incarnation has %d bytes, want 0 or %d", n, clusterIDBytes)
	}
	want := 0
	if h.GetClientId() != 0 {
		want = secretBytes
	}
	if n := len(h.GetSecret()); n != want {
		return fmt.Errorf("hello: secret has %d bytes, want %d with client id %d", n, want, h.GetClientId())
	}
	return nil
}

func rejectHello(message string) *kvoncev1.Welcome {
	return &kvoncev1.Welcome{Code: kvoncev1.Code_INVALID_ARGUMENT, Message: message}
}
