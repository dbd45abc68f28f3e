package engine

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

// failureKind is the reason why an attempt on a connection failed. Zero means that none has.
type failureKind int

const (
	nodeUnusable failureKind = iota + 1 // it responded, but could not serve the attempt
	nodeSilent                          // it did not respond in time
	connUnusable                        // no later attempt should use the connection
)

// connFailures describes the consecutive failed attempts on a connection. It is zero if there
// are none. The pool's lock guards it.
type connFailures struct {
	first, last time.Time
	// kind and received are the last failure's kind, and the bytes that had arrived until then.
	kind     failureKind
	received uint64
}

// succeeded clears the connection's failures. It also retires the address's failed connections,
// which would delay the next dial.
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

// failed records a failed attempt, and retires the connection if it has failed for too long.
func (conn *pooledConn) failed(kind failureKind) {
	conn.pool.mu.Lock()
	defer conn.pool.mu.Unlock()
	failures := &conn.failures
	now := time.Now()
	startsNewSeries := now.Sub(failures.last) > maxConnFailure || conn.settingUp()
	if startsNewSeries {
		failures.first = now
	}
	failures.last = now
	failures.kind = kind
	failures.received = conn.received.Load()

	failedTooLong := failures.last.Sub(failures.first) >= maxConnFailure
	if kind == connUnusable || failedTooLong {
		conn.retireLocked()
	}
}

// promisingLocked reports whether the connection has not failed, or its silence has ended.
func (conn *pooledConn) promisingLocked() bool {
	if conn.failures.last.IsZero() {
		return true
	}
	return conn.failures.kind == nodeSilent && conn.received.Load() > conn.failures.received
}

// chooseLocked picks one of an address's connections, which are sorted oldest first. It returns nil
// if another should be dialed.
func (p *connPool) chooseLocked(conns []*pooledConn, balanced bool) *pooledConn {
	if len(conns) == 0 {
		return nil
	}
	if i := slices.IndexFunc(conns, (*pooledConn).promisingLocked); i >= 0 {
		return conns[i]
	}

	// Every connection has failed.
	newest := conns[len(conns)-1]
	dialDelay := extraConnDelays[min(len(conns), len(extraConnDelays))-1]
	dialDue := balanced && time.Since(newest.dialed) >= dialDelay
	if p.pathIsAtFaultLocked(newest, balanced) {
		return nil
	}
	// Between two dials, try each node that responds, because it may have a leader by now.
	if responsive := longestUntried(conns); responsive != nil {
		triedSinceDial := responsive.failures.last.After(newest.dialed)
		if !dialDue || !triedSinceDial {
			return responsive
		}
	}
	if dialDue {
		return nil
	}
	return newest
}

// pathIsAtFaultLocked reports whether a connection's failure points to its network path rather than
// to a busy or leaderless cluster, so that a new connection is likely to help.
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
	conn.node = node
	conn.pool.lastWelcome = time.Now()
}

// stuckOnOneNodeLocked reports whether a load balancer has led all rejected attempts to the same
// node. If three addresses have led there, they must be load balancers too.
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
		if conn.failures.kind == nodeSilent {
			continue
		}
		if best == nil || conn.failures.last.Before(best.failures.last) {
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
	case errors.Is(context.Cause(attempt), context.Canceled): // Another node was faster.
	default:
		conn.failed(nodeSilent)
	}
}

// reportToPool tells the pool how the session ended, before the next one chooses a connection.
func (d *Driver) reportToPool(s *session) {
	d.mu.Lock()
	served := s.stream.served
	failure := s.stream.failure
	denied := s.stream.denied
	d.mu.Unlock()
	if served {
		s.conn.succeeded()
	}
	switch {
	case denied && d.config.authenticatesConnections():
		s.conn.pool.retireAll()
	case denied || failure != 0:
		s.conn.failed(cmp.Or(failure, nodeUnusable))
	}
}

// authenticatesConnections reports whether the client may be identified by a certificate. Each
// stream reads the token again, but only a new connection reads the certificate.
func (c *Config) authenticatesConnections() bool {
	reloadsCertificate := c.TLS != nil && c.TLS.GetClientCertificate != nil
	return c.Token == nil || reloadsCertificate
}
