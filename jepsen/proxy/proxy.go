package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// dialTimeout is the timeout for connecting to the target.
const dialTimeout = 5 * time.Second

// Proxy forwards TCP connections to a target. Its methods are safe for concurrent use, whether or
// not the proxy is running.
type Proxy struct {
	listener net.Listener
	target   atomic.Value // holds a string
	flows    [2]flowControl
	refuse   atomic.Bool
	workers  sync.WaitGroup

	mu    sync.Mutex
	conns map[*conn]struct{} // nil once closed
	stats Stats
}

// New creates a proxy that accepts connections on the listen address (host:port) and forwards them
// to target. Port 0 selects a free port. The listener opens immediately, but connections are not
// served until Run is called. If Run is never called, the caller must call Close.
func New(listen, target string) (*Proxy, error) {
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return nil, fmt.Errorf("proxy: %w", err)
	}
	p := &Proxy{listener: l, conns: make(map[*conn]struct{})}
	p.Lead(target)
	p.Heal()
	return p, nil
}

// Addr returns the host:port that the proxy listens on.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Run serves connections until ctx is done. It then resets all connections and waits for them to
// finish. It may be called only once.
func (p *Proxy) Run(ctx context.Context) error {
	defer p.workers.Wait()
	defer p.Close()
	defer context.AfterFunc(ctx, p.Close)()
	for {
		c, err := p.listener.Accept()
		switch {
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			if err == nil {
				_ = c.Close() // accepted just as the proxy closed
			}
			return nil
		case err != nil:
			return fmt.Errorf("proxy: %w", err)
		}
		p.admit(ctx, c.(*net.TCPConn))
	}
}

// Close closes the listener and resets every connection.
func (p *Proxy) Close() {
	_ = p.listener.Close() // fails only if it is already closed
	p.mu.Lock()
	open := p.conns
	p.conns = nil
	p.mu.Unlock()
	for c := range open {
		c.abort()
	}
}

// Lead sets the target for new connections.
func (p *Proxy) Lead(target string) { p.target.Store(target) }

// Set sets the flow for one direction. The new flow also applies to connections that are already
// open.
func (p *Proxy) Set(d Direction, f Flow) error {
	if err := f.Validate(); err != nil {
		return err
	}
	p.flows[d].set(f)
	return nil
}

// Flow returns the current flow for one direction.
func (p *Proxy) Flow(d Direction) Flow { return p.flows[d].current.Load().Flow }

// Holding reports whether Flow.Hold is stalling a connection in direction d.
func (p *Proxy) Holding(d Direction) bool { return p.flows[d].current.Load().holding.Load() }

// Refuse sets whether new connections are reset as soon as they are accepted.
func (p *Proxy) Refuse(refuse bool) { p.refuse.Store(refuse) }

// Heal removes all faults.
func (p *Proxy) Heal() {
	p.Refuse(false)
	for d := range p.flows {
		p.flows[d].set(Flow{})
	}
}

// Stats returns the current counters.
func (p *Proxy) Stats() (stats Stats) {
	p.count(func(s *Stats) { stats = *s })
	return stats
}

func (p *Proxy) count(f func(*Stats)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.stats)
}

// ResetAll resets all open connections (RST on both sides) and returns how many there were.
func (p *Proxy) ResetAll() int {
	p.mu.Lock()
	open := make([]*conn, 0, len(p.conns))
	for c := range p.conns {
		open = append(open, c)
	}
	p.mu.Unlock()
	for _, c := range open {
		c.reset()
	}
	return len(open)
}

// admit starts serving a new connection, or resets it if Refuse is enabled.
func (p *Proxy) admit(ctx context.Context, client *net.TCPConn) {
	if p.refuse.Load() {
		reset(client)
		return
	}
	c := newConn(ctx, p, client)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns == nil {
		c.abort()
		return
	}
	p.conns[c] = struct{}{}
	p.workers.Go(func() {
		c.run()
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.conns, c)
	})
}

// reset closes a connection with RST instead of FIN.
func reset(c *net.TCPConn) {
	_ = c.SetLinger(0) // fails only if the connection is already closed
	_ = c.Close()
}
