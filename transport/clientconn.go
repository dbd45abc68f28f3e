package transport

import (
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/budget"
	"github.com/kvonce/kvonce/internal/logthrottle"
)

// clientConns tracks and limits the open connections of a Server. gRPC does not track a connection
// until its HTTP/2 handshake completes, and both Stop and GracefulStop wait for pending handshakes
// to time out. clientConns therefore closes the connections itself.
type clientConns struct {
	// slots holds a token for each connection.
	slots chan struct{}
	log   *slog.Logger

	mu       sync.Mutex
	conns    map[*clientConn]struct{}
	draining bool
}

func newClientConns(limit int, log *slog.Logger) *clientConns {
	return &clientConns{
		slots: make(chan struct{}, limit),
		log:   log,
		conns: make(map[*clientConn]struct{}),
	}
}

// limit wraps lis so that it accepts connections only while their number is below the limit.
func (p *clientConns) limit(lis net.Listener) net.Listener {
	return &clientListener{Listener: lis, conns: p, closed: make(chan struct{})}
}

// add starts tracking a connection. If the server is draining, the connection is closed
// immediately, because the client cannot have sent a request yet.
func (p *clientConns) add(c net.Conn) *clientConn {
	_ = BoundSilence(c, StallTimeout) // If this call fails, a dead client is still detected, only later.
	budget.LimitUnsent(c)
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
	<-p.slots // never blocks: each connection holds a token
}

// drain closes the connections that have not sent any data. Connections that are accepted later are
// also closed.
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

// clientListener acquires a connection slot before each accept.
type clientListener struct {
	net.Listener
	conns    *clientConns
	once     sync.Once
	closed   chan struct{}
	throttle logthrottle.Throttle
}

// Accept waits for a free slot and then for a connection.
func (l *clientListener) Accept() (net.Conn, error) {
	if limit := cap(l.conns.slots); len(l.conns.slots) == limit {
		if ok, _ := l.throttle.Allow("", time.Now()); ok {
			l.conns.log.Warn("client connection limit reached; new connections wait until one closes", "connections", limit)
		}
	}
	select {
	case l.conns.slots <- struct{}{}:
	case <-l.closed:
		return nil, net.ErrClosed
	}
	c, err := l.Listener.Accept()
	if err != nil {
		<-l.conns.slots
		return nil, err
	}
	return l.conns.add(c), nil
}

// Close closes the listener and unblocks Accept.
func (l *clientListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

// clientConn is a client connection with its memory budget and traffic counters.
type clientConn struct {
	net.Conn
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

// silent reports whether the client has not sent any data yet.
func (c *clientConn) silent() bool { return c.received.Load() == 0 }
