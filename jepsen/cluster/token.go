//go:build linux

package cluster

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// Token is the bearer token that all clients send with every request. It has no effect until it is
// assigned to a user.
const Token = "kvonce_of_all_callers"

// WithToken returns a dial option that sends Token without TLS. That is safe because a run's
// network is private.
func WithToken() grpc.DialOption { return grpc.WithPerRPCCredentials(bearer{}) }

// Authorized returns a context in which a node's methods, such as Status, send Token.
func Authorized(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+Token)
}

type bearer struct{}

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + Token}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (bearer) RequireTransportSecurity() bool { return false }
