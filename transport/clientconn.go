package transport

import (
	"net"
	"sync"
	"sync/atomic"

	"github.com/kvonce/kvonce/internal/wire/budget"
)

// clientConns tracks the open connections of a Server. gRPC does not track a connection
// until its HTTP/2 handshake completes, and both Stop and GracefulStop wait for pending handshakes
// to time out. clientConns therefore closes the connections itself.
type clientConns struct {
	mu       sync.Mutex
	conns    map[*clientConn]struct{}
	draining bool
}

func newClientConns() *clientConns { return &clientConns{conns: make(map[*clientConn]struct{})} }

// add starts tracking a connection. If the server is draining, the connection is closed
// immediately, because the client cannot have sent a request yet.
func (p *clientConns) add(c *budget.Conn) *clientConn {
	_ = BoundSilence(c.Conn, stallTimeout) // If this call fails, a dead client is still detected, only later.
	cc := &clientConn{Conn: c, conns: p, budget: newMemoryBudget()}
	p.mu.Lock()
	p.conns[cc] = struct{}{}
	draining := p.draining
	p.mu.Unlock()
	if draining {
		_ = cc.Close() // the client may have closed it already
	}
	return cc
}

func (p *clientConns) remove(c *clientConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

// drain closes the silent connections, and those that are accepted later.
func (p *clientConns) drain() { p.closeIf((*clientConn).silent) }

// closeAll closes all connections.
func (p *clientConns) closeAll() { p.closeIf(func(*clientConn) bool { return true }) }

func (p *clientConns) closeIf(match func(*clientConn) bool) {
	p.mu.Lock()
	p.draining = true
	var found []*clientConn
	for c := range p.conns {
		if match(c) {
			found = append(found, c)
		}
	}
	p.mu.Unlock()
	for _, c := range found {
		_ = c.Close() // the client may have closed it already
	}
}

// clientListener tracks the connections from a listener of budget.Connections.
type clientListener struct {
	net.Listener
	conns *clientConns
}

// Accept implements net.Listener.
func (l clientListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.conns.add(c.(*budget.Conn)), nil
}

// clientConn is a client connection with its memory budget and traffic counters.
type clientConn struct {
	*budget.Conn
	conns  *clientConns
	budget *memoryBudget
	// received and sent are the total bytes transferred in each direction.
	received, sent atomic.Int64
	once           sync.Once
	err            error
}

// clientAddr is a client's address. It lets a gRPC handler find the connection on which a call
// arrived.
type clientAddr struct {
	net.Addr
	conn *clientConn
}

// RemoteAddr returns the address of the client.
func (c *clientConn) RemoteAddr() net.Addr { return clientAddr{c.Conn.RemoteAddr(), c} }

// Read reads from the connection.
func (c *clientConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.received.Add(int64(n))
	return n, err
}

// Write writes to the connection.
func (c *clientConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.sent.Add(int64(n))
	return n, err
}

// Close closes the connection. Repeated calls return the result of the first call.
func (c *clientConn) Close() error {
	c.once.Do(func() {
		c.conns.remove(c)
		c.err = c.Conn.Close()
	})
	return c.err
}

// silent reports whether either side has sent nothing yet, as while a TLS handshake is queued. No
// request can have started on such a connection.
func (c *clientConn) silent() bool { return c.received.Load() == 0 || c.sent.Load() == 0 }
