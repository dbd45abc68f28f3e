package sim

import (
	"bytes"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// segmentBytes makes a large write arrive gradually over a limited link.
const segmentBytes = 64 << 10

type segment struct {
	due  time.Time
	data []byte // nil ends the stream
}

// conn is one end of a connection. Its writes never block, because a writer that waited while it
// held a mutex would stop virtual time.
type conn struct {
	host    *host
	peer    *conn
	address net.Addr
	out     *link
	wake    chan struct{}

	mu             *sync.Mutex // the network's
	incoming       []segment
	retransmitAt   time.Time // no incoming segment arrives earlier
	deadline       time.Time
	closed, broken bool
}

// newConn requires the network's mutex.
func newConn(from, to *host, address net.Addr) *conn {
	n := from.network
	c := &conn{host: from, address: address, out: n.link(from.name, to.name), wake: make(chan struct{}, 1), mu: &n.mu}
	n.conns[c] = true
	return c
}

func (c *conn) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *conn) Read(b []byte) (int, error) {
	for len(b) > 0 {
		n, retry, err := c.take(b)
		if n > 0 || err != nil {
			return n, err
		}
		var timer <-chan time.Time
		if !retry.IsZero() {
			timer = time.After(time.Until(retry))
		}
		select {
		case <-c.wake:
		case <-timer:
		}
	}
	return 0, nil
}

// take reads bytes that have arrived. If there are none, it returns when to look again, or the zero
// time if only a signal can change that.
func (c *conn) take(b []byte) (n int, retry time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch now := time.Now(); {
	case c.closed:
		return 0, retry, net.ErrClosed
	case c.expiredAt(now):
		return 0, retry, os.ErrDeadlineExceeded
	case c.peer.out.cut:
		return 0, c.deadline, nil
	case c.broken:
		return 0, retry, syscall.ECONNRESET
	case len(c.incoming) == 0 || c.expiredAt(c.nextArrival()):
		return 0, c.deadline, nil
	case c.nextArrival().After(now):
		return 0, c.nextArrival(), nil
	case c.incoming[0].data == nil:
		return 0, retry, io.EOF
	}
	s := &c.incoming[0]
	n = copy(b, s.data)
	if s.data = s.data[n:]; len(s.data) == 0 {
		c.incoming = c.incoming[1:]
	}
	return n, retry, nil
}

func (c *conn) nextArrival() time.Time {
	if due := c.incoming[0].due; due.After(c.retransmitAt) {
		return due
	}
	return c.retransmitAt
}

func (c *conn) expiredAt(t time.Time) bool { return !c.deadline.IsZero() && !t.Before(c.deadline) }

func (c *conn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	for data := range slices.Chunk(bytes.Clone(b), segmentBytes) {
		c.send(data)
	}
	return len(b), nil
}

func (c *conn) send(data []byte) {
	if c.broken || c.peer.closed {
		return
	}
	c.peer.incoming = append(c.peer.incoming, segment{c.out.transmit(len(data)).Add(c.host.network.latency), data})
	if len(c.peer.incoming) == 1 {
		c.peer.signal()
	}
}

func (c *conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	if c.out.cutOnClose {
		c.out.cut = true
	}
	delete(c.host.network.conns, c)
	c.send(nil)
	c.signal()
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadline = t
	c.signal()
	return nil
}

func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) LocalAddr() net.Addr              { return c.address }
func (c *conn) RemoteAddr() net.Addr             { return c.peer.address }
