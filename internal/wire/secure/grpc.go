package secure

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// Credentials returns gRPC server credentials that accept TLS, and also plaintext unless TLS is
// required.
func (k *Keys) Credentials() credentials.TransportCredentials {
	return dualCredentials{insecure.NewCredentials(), k}
}

type dualCredentials struct {
	credentials.TransportCredentials // used for plaintext
	keys                             *Keys
}

// ServerHandshake implements credentials.TransportCredentials. gRPC enforces the timeout.
func (e dualCredentials) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	isTLS, rest, err := detectTLS(c)
	switch {
	case err != nil:
		return nil, nil, err
	case isTLS && e.keys.noCertificate():
		return nil, nil, rejectConn(c, e.keys.mismatchError())
	case isTLS:
		defer rest.endTurn()
		encrypted, info, err := credentials.NewTLS(e.keys.clientPortConfig(grpcPort)).ServerHandshake(rest)
		e.keys.logRejection(c, err)
		return encrypted, info, err
	}
	c, info, err := e.TransportCredentials.ServerHandshake(rest)
	return c, plaintextInfo{info, e.keys}, err
}

// plaintextInfo is the AuthInfo of a plaintext connection.
type plaintextInfo struct {
	credentials.AuthInfo
	keys *Keys
}

// Refusal returns an error if TLS is currently required. The server calls Refusal for every RPC,
// because the policy can change after a connection is opened.
func (p plaintextInfo) Refusal() error {
	if p.keys.RefusesPlain() {
		return p.keys.mismatchError()
	}
	return nil
}

// Clone implements credentials.TransportCredentials.
func (e dualCredentials) Clone() credentials.TransportCredentials { return e }

// clientPortConfig returns the TLS configuration for connections from clients. A client certificate
// is optional, but is verified if present.
func (k *Keys) clientPortConfig(p port) *tls.Config {
	config := k.current().config()
	config.ClientAuth = tls.VerifyClientCertIfGiven
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		return nil, k.handshakes.admit(hello, p)
	}
	return config
}

// rejectTimeout is how long a rejected client has to read the reason for the rejection. maxUnread
// limits how much of the client's input is read and discarded.
const (
	rejectTimeout = time.Second
	maxUnread     = 64 << 10
)

// rejectConn sends the reason in a plaintext HTTP/2 GOAWAY frame, which gRPC clients include in
// their error. It drains the client's input before closing, because the kernel would otherwise
// discard the response along with the unread data.
func rejectConn(c net.Conn, reason error) error {
	f := http2.NewFramer(c, nil)
	err := errors.Join(c.SetDeadline(time.Now().Add(rejectTimeout)), f.WriteSettings(), f.WriteGoAway(0, http2.ErrCodeInadequateSecurity, []byte(reason.Error())))
	if err == nil {
		_, err = io.Copy(io.Discard, io.LimitReader(c, maxUnread))
	}
	return errors.Join(reason, err, c.Close())
}
