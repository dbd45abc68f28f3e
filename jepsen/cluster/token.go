//go:build linux

package cluster

import (
	"context"

	"google.golang.org/grpc"
)

// Token is what the callers of a cluster show all the time. It counts once it is that of a user.
const Token = "kvonce_of_all_callers"

// WithToken has a connection show Token, in plain text: nobody else is in the network of a run.
func WithToken() grpc.DialOption { return grpc.WithPerRPCCredentials(bearer{}) }

type bearer struct{}

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + Token}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (bearer) RequireTransportSecurity() bool { return false }
