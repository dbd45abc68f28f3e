package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
)

const (
	// streamsPerConn stays below a node's limit of 1,024 streams per connection.
	streamsPerConn = 1000
	// retryLinger is how long sessions and queries keep an unused connection for their next attempt.
	retryLinger = 10 * time.Second
	// connectTimeout is longer than a handshake can wait in a node's queue.
	connectTimeout = 20 * time.Second
)

// connectParams keeps gRPC from redialing a failed connection that nobody uses. The pool replaces one
// that is needed.
var connectParams = grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: connectTimeout,
	Backoff: backoff.Config{BaseDelay: connectTimeout, Multiplier: 1, MaxDelay: connectTimeout}})

// connPool lets attempts reuse connections, including those whose handshake is unfinished. If each
// attempt dialed, a busy node would do nothing but handshakes for clients that have given up.
// Sessions, watches and queries have separate pools, so that other traffic cannot hide a silent
// session.
type connPool struct {
	c *Client
	// linger is how long an unused connection stays open.
	linger time.Duration
	// redial is how old a broken connection must be before it is replaced.
	redial  time.Duration
	options []grpc.DialOption
	// standby lists the addresses whose connections stay open while they are unused.
	standby []string
	// monitor, if set, runs for each connection. Its context ends when the connection is closed.
	monitor func(context.Context, *pooledConn)

	mu     sync.Mutex
	conns  []*pooledConn // oldest first
	closed bool
	// lastWelcome is when any node last responded to a new stream.
	lastWelcome time.Time
}

// pooledConn is a connection of a connPool.
type pooledConn struct {
	*grpc.ClientConn
	traffic
	pool   *connPool
	addr   string
	dialed time.Time
	lookup *lookup
	// round is the value of engine.dials when the connection was dialed.
	round      uint64
	linger     *time.Timer
	markClosed context.CancelFunc

	// The rest is guarded by the pool's lock. A retired connection gets no new streams.
	streams  int
	retired  bool
	failures connFailures
	node     string
}

// acquire returns a connection with capacity for one more stream. The caller must release it.
func (p *connPool) acquire(addr string) (*pooledConn, error) {
	p.c.mu.Lock()
	balanced, round := p.c.engine.endpoints.mayBeLoadBalancer(addr), p.c.engine.dials
	p.c.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, ErrClosed
	}
	available := p.availableLocked(addr)
	if conn := p.chooseLocked(available, balanced); conn != nil {
		conn.streams++
		return conn, nil
	}
	if len(available) >= len(extraConnDelays) {
		available[0].retireLocked()
	}
	return p.dialLocked(addr, round)
}

// availableLocked returns the connections to addr that can take a stream, oldest first.
func (p *connPool) availableLocked(addr string) (conns []*pooledConn) {
	for _, conn := range p.conns {
		switch {
		case conn.addr != addr || conn.retired:
		case conn.brokenLocked():
			conn.retireLocked()
		case conn.streams < streamsPerConn:
			conns = append(conns, conn)
		}
	}
	return conns
}

// dialLocked adds a connection that has one stream. It does no I/O.
func (p *connPool) dialLocked(addr string, round uint64) (_ *pooledConn, err error) {
	conn := &pooledConn{pool: p, addr: addr, dialed: time.Now(), lookup: p.c.newLookup(addr), round: round, streams: 1}
	counting := grpc.WithTransportCredentials(countingCredentials{p.c.encryption(), &conn.traffic})
	// A standby has no stream, so without pings its loss would show only in a failover.
	pinged := slices.Contains(p.standby, addr) && !p.c.pingsForbidden.Load()
	options := append([]grpc.DialOption{counting, connectParams, pings(pinged), grpc.WithIdleTimeout(0)}, p.options...)
	if conn.ClientConn, err = p.c.dialWith(addr, conn.lookup, options...); err != nil {
		return nil, err
	}
	open, markClosed := context.WithCancel(p.c.ctx)
	conn.markClosed, conn.linger = markClosed, time.AfterFunc(p.linger, conn.closeIfUnused)
	if p.monitor != nil {
		p.c.goroutines.Go(func() { p.monitor(open, conn) })
	}
	p.conns = append(p.conns, conn)
	return conn, nil
}

// retireAll makes later attempts use new connections.
func (p *connPool) retireAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.conns {
		conn.retireLocked()
	}
}

// retireWithOthers is like retireAll, but does nothing if conn is already retired. Each of its streams
// would otherwise retire the replacement.
func (conn *pooledConn) retireWithOthers() {
	conn.pool.mu.Lock()
	defer conn.pool.mu.Unlock()
	if !conn.retired {
		for _, other := range conn.pool.conns {
			other.retireLocked()
		}
	}
}

// close closes all connections in goroutines that the client then waits for.
func (p *connPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.conns {
		p.c.goroutines.Go(conn.close)
	}
	p.conns, p.closed = nil, true
}

// brokenLocked reports whether the connection should be replaced. gRPC would reconnect it only after
// its own backoff, which is much longer, and possibly to an outdated IP address.
func (conn *pooledConn) brokenLocked() bool {
	switch conn.GetState() {
	case connectivity.TransientFailure:
		return time.Since(conn.dialed) >= conn.pool.redial
	case connectivity.Idle:
		return conn.streams == 0 || conn.accepted.Load()
	case connectivity.Connecting:
		// The node has done no work yet, and the kernel repeats a connection request ever more rarely.
		// A new connection would, however, have to repeat a slow lookup.
		return conn.streams == 0 && !conn.accepted.Load() && !conn.lookup.dominates(conn.dialed)
	default:
		return false
	}
}

func (conn *pooledConn) release() {
	conn.pool.mu.Lock()
	defer conn.pool.mu.Unlock()
	switch conn.streams--; {
	case conn.streams > 0 || conn.pool.closed:
	case conn.retired || conn.brokenLocked():
		conn.retireLocked()
	default:
		conn.linger.Reset(conn.pool.linger)
	}
}

func (conn *pooledConn) retireLocked() {
	if conn.retired = true; conn.streams == 0 {
		conn.linger.Reset(0)
	}
}

func (conn *pooledConn) closeIfUnused() {
	p := conn.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.Index(p.conns, conn); i >= 0 && conn.streams == 0 {
		if conn.worthKeepingLocked() {
			conn.linger.Reset(p.linger)
			return
		}
		p.conns = slices.Delete(p.conns, i, i+1)
		p.c.goroutines.Go(conn.close) // closing can block if the node is unresponsive
	}
}

// worthKeepingLocked reports whether an unused connection should stay open after it has lingered.
func (conn *pooledConn) worthKeepingLocked() bool {
	if conn.retired {
		// availableLocked would also retire this connection's replacement, if that is an unused
		// standby that is still connecting.
		return false
	}
	available := conn.pool.availableLocked(conn.addr)
	standby := len(available) == 1 && slices.Contains(conn.pool.standby, conn.addr)
	return slices.Contains(available, conn) && (standby || conn.settingUp())
}

// settingUp reports whether the connection waits for its lookup, or for a node that has accepted it.
func (conn *pooledConn) settingUp() bool {
	return conn.lookup.running() || conn.accepted.Load() && conn.GetState() == connectivity.Connecting
}

func (conn *pooledConn) close() {
	conn.linger.Stop()
	conn.markClosed()
	_ = conn.Close() // a close error is irrelevant here
}
