package engine

import (
	"context"
	"errors"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var (
	errMalformedToken = errors.New("malformed token: it must be one line of printable ASCII, with no other text")
	errPlaintextToken = errors.New("cannot send a token to a remote host without TLS" + caHint)
)

// malformed reports whether token contains characters that are not allowed in an HTTP header.
func malformed(token string) bool {
	return strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' })
}

// bearer sends a bearer token with each RPC (RFC 6750, section 2.1).
type bearer struct {
	token    func() (string, error)
	loopback bool // the connection need not be encrypted
}

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (b bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := b.token()
	switch {
	case err != nil:
		return nil, status.Errorf(codes.Unauthenticated, "cannot read the token file: %v", err)
	case malformed(token):
		return nil, status.Error(codes.Unauthenticated, errMalformedToken.Error())
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (b bearer) RequireTransportSecurity() bool { return !b.loopback }
