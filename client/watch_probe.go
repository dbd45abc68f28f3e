package client

import (
	"context"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
)

// probe detects a node that has stopped without closing its connections, long before the
// heartbeats of its watches are overdue. It costs one health check per second on an idle
// connection, however many watches share it.
func (p *watchPool) probe(conn *watchConn) {
	timing := &p.c.config.timing
	for seen := uint64(0); conn.usable.Err() == nil && p.c.ctx.Err() == nil; p.c.sleep(conn.usable, timing.check) {
		// No bytes are counted if the caller's dial options have replaced the credentials.
		if received := conn.received.Load(); received != seen || received == 0 || !p.inUse(conn) {
			seen = received
			continue
		}
		ctx, cancel := context.WithTimeout(conn.usable, timing.probe)
		// Any data proves that the node is running. On a slow link, the response itself may be
		// queued behind a large frame.
		_, _ = healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
		if ctx.Err() != nil && conn.received.Load() == seen {
			p.abandon(conn)
		}
		cancel()
	}
}

func (p *watchPool) inUse(conn *watchConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return conn.streams > 0
}

// abandon makes the watches on a connection resume elsewhere.
func (p *watchPool) abandon(conn *watchConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	conn.retired = true
	conn.markUnusable()
}
