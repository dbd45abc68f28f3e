package engine

import (
	"context"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
)

// probe detects a node that has stopped without closing its connections, long before the
// heartbeats of its watches are overdue. It costs one health check per second on an idle
// connection, however many watches share it.
func (p *watchPool) probe(open context.Context, conn *pooledConn) {
	var seen uint64 // the bytes that had arrived at the last check
	for open.Err() == nil {
		received := conn.received.Load()
		// No bytes are counted if the caller's dial options have replaced the credentials.
		isSilent := received == seen && received != 0
		if isSilent && conn.inUse() && !p.showsLife(open, conn, seen) {
			p.abandon(conn)
		}
		seen = received
		p.driver.Sleep(open, p.driver.config.timing.check)
	}
}

// showsLife sends a health check, and reports whether it ends in time or any data arrives. On a slow
// link, the response itself may be queued behind a large frame.
func (p *watchPool) showsLife(open context.Context, conn *pooledConn, seen uint64) bool {
	ctx, cancel := context.WithTimeout(open, p.driver.config.timing.probe)
	defer cancel()
	_, _ = healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
	return ctx.Err() == nil || conn.received.Load() != seen
}

func (conn *pooledConn) inUse() bool {
	conn.pool.mu.Lock()
	defer conn.pool.mu.Unlock()
	return conn.streams > 0
}

func (p *watchPool) startProbing(s *watchStream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.probed[s] = struct{}{}
}

func (p *watchPool) stopProbing(s *watchStream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.probed, s)
}

// abandon makes the watches on a connection resume elsewhere.
func (p *watchPool) abandon(conn *pooledConn) {
	conn.failed(nodeSilent)
	p.mu.Lock()
	defer p.mu.Unlock()
	for s := range p.probed {
		if s.conn == conn {
			s.timeOut()
		}
	}
}
