package engine

import (
	"context"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
)

// probe detects a node that has stopped without closing its connections, long before the
// heartbeats of its watches are overdue. It costs one health check per second on an idle
// connection, however many watches share it.
func (p *watchPool) probe(open context.Context, conn *pooledConn) {
	timing := &p.driver.config.timing
	for seen := uint64(0); open.Err() == nil; p.driver.Sleep(open, timing.check) {
		// No bytes are counted if the caller's dial options have replaced the credentials.
		if received := conn.received.Load(); received != seen || received == 0 || !conn.inUse() {
			seen = received
			continue
		}
		ctx, cancel := context.WithTimeout(open, timing.probe)
		// Any data proves that the node is running. On a slow link, the response itself may be
		// queued behind a large frame.
		_, _ = healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
		if ctx.Err() != nil && conn.received.Load() == seen {
			p.abandon(conn)
		}
		cancel()
	}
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
