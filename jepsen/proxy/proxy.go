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

// dialTimeout bounds the connection to the target.
const dialTimeout = 5 * time.Second

// Proxy passes TCP connections on to a target. Its methods may be called from any goroutine, before, during and after
// Run.
type Proxy struct {
	listener net.Listener
	target   atomic.Value // a string
	dials    [2]dial
	refuse   atomic.Bool
	workers  sync.WaitGroup

	mu    sync.Mutex
	conns map[*conn]struct{} // nil once closed
	stats Stats
}

// New makes a proxy from the address listen, host:port with port 0 for any that is free, to the address target. The
// listener is open from here on; nobody is served before Run, and Close is for a proxy that never runs.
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

// Addr returns host:port that the proxy listens on.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Run serves until ctx ends, then resets every connection. It returns when none is left. It may be called once.
func (p *Proxy) Run(ctx context.Context) error {
	defer p.workers.Wait()
	defer p.Close()
	defer context.AfterFunc(ctx, p.Close)()
	for {
		c, err := p.listener.Accept()
		switch {
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			if err == nil {
				_ = c.Close() // came in just as the proxy closed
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
	_ = p.listener.Close() // an error says only that it is closed already
	p.mu.Lock()
	open := p.conns
	p.conns = nil
	p.mu.Unlock()
	for c := range open {
		c.abort()
	}
}

// Lead leads new connections to a target.
func (p *Proxy) Lead(target string) { p.target.Store(target) }

// Set puts a flow in force for one direction, on open connections too.
func (p *Proxy) Set(d Direction, f Flow) error {
	if err := f.Validate(); err != nil {
		return err
	}
	p.dials[d].set(f)
	return nil
}

// Flow returns what is in force for one direction.
func (p *Proxy) Flow(d Direction) Flow { return p.dials[d].now.Load().Flow }

// Holding tells whether a connection is kept back by what is in force for one direction.
func (p *Proxy) Holding(d Direction) bool { return p.dials[d].now.Load().holding.Load() }

// Refuse says whether new connections are reset as soon as they come in.
func (p *Proxy) Refuse(refuse bool) { p.refuse.Store(refuse) }

// Heal lets everything pass again.
func (p *Proxy) Heal() {
	p.Refuse(false)
	for d := range p.dials {
		p.dials[d].set(Flow{})
	}
}

// Stats returns what the proxy has done until now.
func (p *Proxy) Stats() (now Stats) {
	p.count(func(s *Stats) { now = *s })
	return now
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

// admit serves a connection unless it is refused.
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

// reset closes a connection with RST in place of FIN.
func reset(c *net.TCPConn) {
	_ = c.SetLinger(0) // fails only on a connection that is closed
	_ = c.Close()
}
