package secure

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
)

// Dial connects to another node, whose certificate must be valid for the host in address. If that
// node has no certificate yet or runs a version without TLS, Dial falls back to plaintext unless
// TLS is required.
func (k *Keys) Dial(ctx context.Context, address string, protocols []string, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
	c, err := dial(ctx)
	if err != nil || k.noCertificate() {
		return c, err
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	config := k.current().config()
	config.ServerName, config.NextProtos, config.VerifyConnection = host, protocols, k.isNode
	encrypted := tls.Client(c, config)
	err = encrypted.HandshakeContext(ctx)
	if err == nil {
		return encrypted, nil
	}
	_ = c.Close()
	switch {
	case !isPlaintextPeer(err):
		return nil, err
	case k.required():
		return nil, fmt.Errorf("%s does not accept TLS (start that node with --tls-cert, --tls-key and --tls-ca): %w", address, err)
	}
	return dial(ctx)
}

// DialNode connects to a node's Raft port; see Dial.
func (k *Keys) DialNode(ctx context.Context, address string, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
	return k.Dial(ctx, address, nil, dial)
}

// DialCaller connects to a node's client port, which serves gRPC; see Dial.
func (k *Keys) DialCaller(ctx context.Context, address string, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
	return k.Dial(ctx, address, []string{"h2"}, dial)
}

// isPlaintextPeer reports whether a handshake failed because the remote side does not support TLS.
// Such a peer responds in its own protocol or closes the connection.
func isPlaintextPeer(err error) bool {
	return errors.As(err, new(tls.RecordHeaderError)) || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
}
