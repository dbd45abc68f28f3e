package transport

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// tlsPolicy is implemented by credentials that can reject an established connection.
type tlsPolicy interface{ Refusal() error }

// checkTLSPolicy rejects a connection that violates the current TLS policy.
func checkTLSPolicy(ctx context.Context) error {
	p, _ := peer.FromContext(ctx)
	if p == nil {
		return nil
	}
	if r, ok := p.AuthInfo.(tlsPolicy); ok {
		if err := r.Refusal(); err != nil {
			return status.Error(codes.Unauthenticated, err.Error())
		}
	}
	return nil
}

func tlsPolicyUnary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
	if err := checkTLSPolicy(ctx); err != nil {
		return nil, err
	}
	return h(ctx, req)
}

func tlsPolicyStream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, h grpc.StreamHandler) error {
	if err := checkTLSPolicy(stream.Context()); err != nil {
		return err
	}
	return h(srv, policyStream{stream})
}

// policyStream checks the TLS policy again for every message, because a stream can last for months.
type policyStream struct{ grpc.ServerStream }

// RecvMsg implements grpc.ServerStream.
func (s policyStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return checkTLSPolicy(s.Context())
}
