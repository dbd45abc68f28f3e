package transport

import (
	"context"
	"crypto/tls"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/kvonce/kvonce/internal/state/access"
)

type credentialsKey struct{}

// WithCredentials attaches the caller's credentials to a call that does not arrive over gRPC.
func WithCredentials(ctx context.Context, c access.Credentials) context.Context {
	return context.WithValue(ctx, credentialsKey{}, c)
}

// CredentialsOf returns the caller's credentials, from WithCredentials or from gRPC metadata and
// TLS state.
func CredentialsOf(ctx context.Context) access.Credentials {
	if c, ok := ctx.Value(credentialsKey{}).(access.Credentials); ok {
		return c
	}
	var authorization, name, address string
	if headers := metadata.ValueFromIncomingContext(ctx, "authorization"); len(headers) > 0 {
		authorization = headers[0]
	}
	if p, ok := peer.FromContext(ctx); ok {
		address = p.Addr.String()
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			name = NameIn(&info.State)
		}
	}
	c := access.CredentialsOf(authorization, name)
	c.Address = address
	return c
}

// NameIn returns the common name of the verified client certificate, or "" if there is none.
func NameIn(s *tls.ConnectionState) string {
	if s == nil || len(s.VerifiedChains) == 0 {
		return ""
	}
	return s.VerifiedChains[0][0].Subject.CommonName
}
