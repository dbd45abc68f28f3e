package fake

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
)

// BusyPorts accepts connections at once, as the kernel does, and delays the node's first response.
type BusyPorts struct {
	Dial func(context.Context, string) (net.Conn, error)
	// Delay returns the delay for the nth connection, counted from 1. It may be nil.
	Delay       func(n int64) time.Duration
	Dials, Open atomic.Int64
}

// Dialer returns the option that makes a client use the ports.
func (p *BusyPorts) Dialer() grpc.DialOption {
	return grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		n, ready := p.Dials.Add(1), time.Now()
		conn, err := p.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		if p.Delay != nil {
			ready = ready.Add(p.Delay(n))
		}
		p.Open.Add(1)
		closed := make(chan struct{})
		return &queuedConn{conn, ready, closed, sync.OnceFunc(func() { p.Open.Add(-1); close(closed) })}, nil
	})
}

type queuedConn struct {
	net.Conn
	ready      time.Time
	closed     chan struct{}
	markClosed func()
}

func (c *queuedConn) Read(b []byte) (int, error) {
	select {
	case <-time.After(time.Until(c.ready)):
	case <-c.closed:
	}
	return c.Conn.Read(b)
}

func (c *queuedConn) Close() error {
	c.markClosed()
	return c.Conn.Close()
}

// SlowHandshake is a delay for BusyPorts.
func SlowHandshake(int64) time.Duration { return 5 * time.Second }
