package workload

import (
	"context"
	"net"
	"sync"
)

// Dialer connects a client to a node.
type Dialer func(ctx context.Context, address string) (net.Conn, error)

// gate can delay everything that one client sends. To the cluster, the client then looks like a
// paused process. The zero value is an open gate.
type gate struct {
	mu sync.Mutex
	// The opened channel is nil while the gate is open.
	opened chan struct{}
}

// shut delays all later writes until the returned function is called.
func (g *gate) shut() (open func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.opened = make(chan struct{})
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		close(g.opened)
		g.opened = nil
	}
}

func (g *gate) pass() {
	g.mu.Lock()
	opened := g.opened
	g.mu.Unlock()
	if opened != nil {
		<-opened
	}
}

// around returns a dialer whose connections go through the gate.
func (g *gate) around(dial Dialer) Dialer {
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return gatedConn{conn, g}, nil
	}
}

type gatedConn struct {
	net.Conn
	gate *gate
}

// Write implements net.Conn.
func (c gatedConn) Write(b []byte) (int, error) {
	c.gate.pass()
	return c.Conn.Write(b)
}
