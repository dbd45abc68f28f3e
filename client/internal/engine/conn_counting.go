package engine

import (
	"context"
	"net"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
)

// traffic records the activity of a connection. It stays zero if the caller's dial options replace
// the credentials.
type traffic struct {
	// accepted reports that the TCP connection was established, so that its handshake has begun.
	accepted atomic.Bool
	// received counts the bytes that have arrived.
	received atomic.Uint64
}

// countingCredentials counts the bytes received on the connections that it secures.
type countingCredentials struct {
	credentials.TransportCredentials
	traffic *traffic
}

// ClientHandshake implements credentials.TransportCredentials.
func (c countingCredentials) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	c.traffic.accepted.Store(true)
	return c.TransportCredentials.ClientHandshake(ctx, authority, countingConn{raw, &c.traffic.received})
}

// Clone implements credentials.TransportCredentials.
func (c countingCredentials) Clone() credentials.TransportCredentials {
	return countingCredentials{c.TransportCredentials.Clone(), c.traffic}
}

type countingConn struct {
	net.Conn
	received *atomic.Uint64
}

// Read implements net.Conn.
func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.received.Add(uint64(n))
	return n, err
}
