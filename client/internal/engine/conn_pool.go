package engine

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
)

// streamsPerConn stays below a node's limit of 1,024 streams per connection.
const streamsPerConn = 1000

// connectParams keeps gRPC from redialing a failed connection that nobody uses. The pool replaces
// one that is needed.
var connectParams = grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: connectTimeout,
	Backoff: backoff.Config{BaseDelay: connectTimeout, Multiplier: 1, MaxDelay: connectTimeout}})

// connPool lets attempts reuse connections, including those whose handshake is unfinished. If each
// attempt dialed, a busy node would do nothing but handshakes for clients that have given up.
// Sessions, watches and queries have separate pools, so that other traffic cannot hide a silent
// session.
type connPool struct {
	// The fields above mu do not change once the pool is in use.
	driver *Driver
	// linger is how long an unused connection stays open.
	linger time.Duration
	// redial is how old a broken connection must be before it is replaced.
	redial  time.Duration
	options []grpc.DialOption
	// standby lists the addresses whose connections stay open while they are unused.
	standby []string
	// monitor, if set, runs for each connection. Its context ends when the connection is closed.
	monitor func(context.Context, *pooledConn)

	// mu guards the remaining fields, and part of each pooledConn. Methods whose names end in
	// Locked require it. A closed pool has no connections.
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

	// The pool's lock guards the remaining fields.

	// streams counts the users that have acquired the connection and not yet released it.
	streams int
	// retired reports that the connection gets no new streams, and closes after its last one.
	retired  bool
	failures connFailures
	// node is the ID of the node that last welcomed a stream, or empty.
	node string
}

// acquire returns a connection with capacity for one more stream. The caller must release it.
func (p *connPool) acquire(addr string) (*pooledConn, error) {
	balanced := p.driver.mayBeLoadBalancer(addr)
	round := p.driver.dialRound()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, errClosed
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

// availableLocked returns the connections to addr that can take a stream, oldest first. It also
// retires the broken ones.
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
func (p *connPool) dialLocked(addr string, round uint64) (*pooledConn, error) {
	conn := &pooledConn{
		pool:    p,
		addr:    addr,
		dialed:  time.Now(),
		lookup:  p.driver.newLookup(addr),
		round:   round,
		streams: 1,
	}
	counting := grpc.WithTransportCredentials(countingCredentials{p.driver.encryption(), &conn.traffic})
	// A standby has no stream, so without pings its loss would show only in a failover.
	pinged := slices.Contains(p.standby, addr) && !p.driver.pingsForbidden.Load()
	options := append([]grpc.DialOption{counting, connectParams, pings(pinged), grpc.WithIdleTimeout(0)}, p.options...)
	clientConn, err := p.driver.dialWith(addr, conn.lookup, options...)
	if err != nil {
		return nil, err
	}
	conn.ClientConn = clientConn

	open, markClosed := context.WithCancel(p.driver.ctx)
	conn.markClosed = markClosed
	conn.linger = time.AfterFunc(p.linger, conn.closeIfUnused)
	if p.monitor != nil {
		p.driver.goroutines.Go(func() { p.monitor(open, conn) })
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

// retireWithOthers is like retireAll, but does nothing if conn is already retired. Each of its
// streams would otherwise retire the replacement.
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
		p.driver.goroutines.Go(conn.close)
	}
	p.conns = nil
	p.closed = true
}

// brokenLocked reports whether the connection should be replaced. gRPC would reconnect it only
// after its own backoff, which is much longer, and possibly to an outdated IP address.
func (conn *pooledConn) brokenLocked() bool {
	switch conn.GetState() {
	case connectivity.TransientFailure:
		return time.Since(conn.dialed) >= conn.pool.redial
	case connectivity.Idle:
		return conn.streams == 0 || conn.accepted.Load()
	case connectivity.Connecting:
		// The node has done no work yet, and the kernel repeats a connection request ever more
		// rarely. A new connection would, however, have to repeat a slow lookup.
		return conn.streams == 0 && !conn.accepted.Load() && !conn.lookup.dominates(conn.dialed)
	default:
		return false
	}
}

// release ends one use of the connection. After the last, the connection lingers or is closed.
func (conn *pooledConn) release() {
	conn.pool.mu.Lock()
	defer conn.pool.mu.Unlock()
	conn.streams--
	if conn.streams > 0 || conn.pool.closed {
		return
	}
	if conn.retired || conn.brokenLocked() {
		conn.retireLocked()
	} else {
		conn.linger.Reset(conn.pool.linger)
	}
}

func (conn *pooledConn) retireLocked() {
	conn.retired = true
	if conn.streams == 0 {
		conn.linger.Reset(0)
	}
}

// closeIfUnused runs when the linger timer fires.
func (conn *pooledConn) closeIfUnused() {
	pool := conn.pool
	pool.mu.Lock()
	defer pool.mu.Unlock()
	index := slices.Index(pool.conns, conn)
	if index < 0 || conn.streams != 0 {
		return
	}
	if conn.worthKeepingLocked() {
		conn.linger.Reset(pool.linger)
		return
	}
	pool.conns = slices.Delete(pool.conns, index, index+1)
	pool.driver.goroutines.Go(conn.close) // Closing can block if the node is unresponsive.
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

// settingUp reports whether the connection waits for its lookup, or for a node that has accepted
// it.
func (conn *pooledConn) settingUp() bool {
	if conn.lookup.running() {
		return true
	}
	return conn.accepted.Load() && conn.GetState() == connectivity.Connecting
}

func (conn *pooledConn) close() {
	conn.linger.Stop()
	conn.markClosed()
	_ = conn.Close() // a close error is irrelevant here
}
