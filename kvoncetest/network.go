package kvoncetest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"syscall"
)

// port is a loopback port that stays bound while its node is down, so that no other test can take it.
type port struct {
	socket   net.Listener
	address  string
	accepted chan net.Conn
}

func (p *port) open(m *member) (err error) {
	if p.socket, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		return err
	}
	p.address, p.accepted = p.socket.Addr().String(), make(chan net.Conn)
	m.cluster.goroutines.Go(func() {
		if err := p.serve(m); !errors.Is(err, net.ErrClosed) {
			m.fail(err)
		}
	})
	return nil
}

// serve passes each connection to the member's process, or closes it if the member is down.
func (p *port) serve(m *member) error {
	for {
		conn, err := p.socket.Accept()
		if err != nil {
			return err
		}
		current := m.process.Load()
		if current == nil || !current.conns.add(conn) {
			_ = conn.Close()
			continue
		}
		select {
		case p.accepted <- conn:
		case <-current.ctx.Done():
		}
	}
}

func (p *port) close() {
	if p.socket != nil {
		_ = p.socket.Close()
	}
}

// listener is one process's use of a port.
type listener struct {
	port   *port
	ctx    context.Context
	cancel context.CancelFunc
}

func (p *port) listener() net.Listener {
	ctx, cancel := context.WithCancel(context.Background())
	return &listener{p, ctx, cancel}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.port.accepted:
		return conn, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error   { l.cancel(); return nil }
func (l *listener) Addr() net.Addr { return l.port.socket.Addr() }

// network implements cluster.Network for one process.
type network struct {
	cluster *Cluster
	process *process
}

func (n network) find(address string) (*member, *port) {
	for _, m := range n.cluster.members {
		for _, p := range m.ports() {
			if p.address == address {
				return m, p
			}
		}
	}
	return nil, nil
}

func (n network) Listen(address string) (net.Listener, error) {
	_, p := n.find(address)
	return p.listener(), nil
}

// Dial refuses a connection to a node that is down, because that is how its peers detect a crash.
func (n network) Dial(ctx context.Context, address string) (net.Conn, error) {
	if m, _ := n.find(address); m == nil || m.down() {
		return nil, fmt.Errorf("dial tcp %s: %w", address, syscall.ECONNREFUSED)
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil && !n.process.conns.add(conn) {
		return nil, errors.Join(net.ErrClosed, conn.Close())
	}
	return conn, err
}

// connSet holds all connections that a process has had. Closing one twice is harmless.
type connSet struct {
	mu     sync.Mutex
	conns  []net.Conn
	closed bool
}

// add returns false if the set is closed.
func (s *connSet) add(conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.conns = append(s.conns, conn)
	}
	return !s.closed
}

func (s *connSet) closeAcceptedAt(address string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns = slices.DeleteFunc(s.conns, func(conn net.Conn) bool {
		if conn.LocalAddr().String() != address {
			return false
		}
		_ = conn.Close()
		return true
	})
}

func (s *connSet) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, conn := range s.conns {
		_ = conn.Close()
	}
	s.conns, s.closed = nil, true
}

func (s *connSet) isClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closed
}
