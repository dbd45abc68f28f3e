package client

import (
	"context"
	"net"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
)

// countingCredentials counts the bytes received on the connections that it secures.
type countingCredentials struct {
	credentials.TransportCredentials
	received *atomic.Uint64
}

// ClientHandshake implements credentials.TransportCredentials.
func (c countingCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c.TransportCredentials.ClientHandshake(ctx, authority, countingConn{raw, c.received})
}

// Clone implements credentials.TransportCredentials.
func (c countingCredentials) Clone() credentials.TransportCredentials {
	return countingCredentials{c.TransportCredentials.Clone(), c.received}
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
