package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

// maxConnFailure is how long every attempt on an established connection may fail before it is
// replaced. By then, its address may lead to another node.
const maxConnFailure = 8 * time.Second

// extraConnDelays paces the connections to a load balancer, where only a new one can reach another
// node. While n connections have all failed, the next is dialed extraConnDelays[n-1] after the newest.
// Its length limits their number.
var extraConnDelays = [...]time.Duration{100 * time.Millisecond, 500 * time.Millisecond, 2 * time.Second, 8 * time.Second}

// sameNodeDelay replaces those delays while a load balancer keeps choosing one node that responds but
// cannot serve. That node may be isolated from a healthy cluster.
const sameNodeDelay = 500 * time.Millisecond

// failureKind says why an attempt on a connection failed.
type failureKind int

const (
	nodeUnusable failureKind = iota + 1 // it responded, but could not serve the attempt
	nodeSilent                          // it did not respond in time
	connUnusable                        // no later attempt should use the connection
)

// connFailures describes the consecutive failed attempts on a connection.
type connFailures struct {
	first, last time.Time
	// kind and received are the last failure's kind, and the bytes that had arrived until then.
	kind     failureKind
	received uint64
}

// succeeded also retires the address's failed connections, which would delay the next dial.
func (conn *pooledConn) succeeded() {
	conn.pool.mu.Lock()
	defer conn.pool.mu.Unlock()
	conn.failures = connFailures{}
	for _, other := range conn.pool.conns {
		if other.addr == conn.addr && other.failures.kind != 0 {
			other.retireLocked()
		}
	}
}

func (conn *pooledConn) failed(kind failureKind) {
	conn.pool.mu.Lock()
	defer conn.pool.mu.Unlock()
	f, now := &conn.failures, time.Now()
	if now.Sub(f.last) > maxConnFailure || conn.settingUp() {
		f.first = now
	}
	f.last, f.kind, f.received = now, kind, conn.received.Load()
	if kind == connUnusable || f.last.Sub(f.first) >= maxConnFailure {
		conn.retireLocked()
	}
}

// promisingLocked reports whether the connection has not failed, or its silence has ended.
func (conn *pooledConn) promisingLocked() bool {
	f := conn.failures
	return f.last.IsZero() || f.kind == nodeSilent && conn.received.Load() > f.received
}

// chooseLocked picks one of an address's connections, which are sorted oldest first. It returns nil if
// another should be dialed.
func (p *connPool) chooseLocked(conns []*pooledConn, balanced bool) *pooledConn {
	if len(conns) == 0 {
		return nil
	}
	if i := slices.IndexFunc(conns, (*pooledConn).promisingLocked); i >= 0 {
		return conns[i]
	}
	newest, responsive := conns[len(conns)-1], longestUntried(conns)
	due := balanced && time.Since(newest.dialed) >= extraConnDelays[min(len(conns), len(extraConnDelays))-1]
	switch {
	case p.pathIsAtFaultLocked(newest, balanced):
		return nil
	// Between two dials, ask each node that responds whether it has a leader by now.
	case responsive != nil && (!due || !responsive.failures.last.After(newest.dialed)):
		return responsive
	case due:
		return nil
	}
	return newest
}

// pathIsAtFaultLocked reports whether a connection's failure points to its network path rather than to
// a busy or leaderless cluster, so that a new connection is likely to help.
func (p *connPool) pathIsAtFaultLocked(conn *pooledConn, balanced bool) bool {
	age := time.Since(conn.dialed)
	if conn.failures.kind == nodeSilent {
		// If no other node responds either, a firewall may have forgotten all old connections.
		return age >= connectTimeout && p.lastWelcome.Before(conn.failures.first)
	}
	return age >= sameNodeDelay && p.stuckOnOneNodeLocked(balanced)
}

// reached records which node has welcomed a stream on the connection.
func (conn *pooledConn) reached(node string) {
	conn.pool.mu.Lock()
	defer conn.pool.mu.Unlock()
	conn.node, conn.pool.lastWelcome = node, time.Now()
}

// stuckOnOneNodeLocked reports whether a load balancer has led all rejected attempts to the same node.
// If three addresses have led there, they must be load balancers too.
func (p *connPool) stuckOnOneNodeLocked(balanced bool) bool {
	var nodes []string
	for _, conn := range p.conns {
		if !conn.retired && conn.node != "" && conn.failures.kind == nodeUnusable {
			nodes = append(nodes, conn.node)
		}
	}
	return len(distinct(nodes)) == 1 && (balanced || len(nodes) >= smallestCluster)
}

// longestUntried returns the connection whose last failure is the oldest, ignoring silent ones.
func longestUntried(conns []*pooledConn) (best *pooledConn) {
	for _, conn := range conns {
		if conn.failures.kind != nodeSilent && (best == nil || conn.failures.last.Before(best.failures.last)) {
			best = conn
		}
	}
	return best
}

// handshakeFailed records why a session could not be opened within the attempt's context.
func (conn *pooledConn) handshakeFailed(attempt context.Context, err error) {
	switch {
	case errors.Is(err, errWrongCluster) || isTLSMismatch(err):
		conn.failed(connUnusable) // Only a new connection can confirm a permanent failure.
	case attempt.Err() == nil:
		conn.failed(nodeUnusable)
	case errors.Is(attempt.Err(), context.Canceled): // Another node was faster.
	default:
		conn.failed(nodeSilent)
	}
}

// reportToPool tells the pool how the session ended, before the next one chooses a connection.
func (s *session) reportToPool() {
	s.c.mu.Lock()
	served, failure, denied := s.stream.served, s.stream.failure, s.stream.denied
	s.c.mu.Unlock()
	if served {
		s.conn.succeeded()
	}
	switch {
	case denied && s.c.config.authenticatesConnections():
		s.conn.pool.retireAll()
	case denied || failure != 0:
		s.conn.failed(cmp.Or(failure, nodeUnusable))
	}
}

// authenticatesConnections reports whether the client may be identified by a certificate. Each stream
// reads the token again, but only a new connection reads the certificate.
func (c *config) authenticatesConnections() bool {
	return c.token == nil || c.tls != nil && c.tls.GetClientCertificate != nil
}
