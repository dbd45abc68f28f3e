package fake

import (
	"errors"
	"net"
	"slices"
	"sync"
)

// FaultyLink is one client's network link. A test can cut the link or make it drop all responses.
type FaultyLink struct {
	mu        sync.Mutex
	conns     []net.Conn
	down      bool
	dropReads bool
	// frozen is the number of conns, counted from the oldest, that no longer deliver anything.
	frozen int
}

// Carry returns a connection that goes through the link. It fails while the link is cut.
func (l *FaultyLink) Carry(conn net.Conn) (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.down {
		return nil, errors.Join(errors.New("the link is down"), conn.Close())
	}
	l.conns = append(l.conns, conn)
	return faultyConn{conn, l}, nil
}

type faultyConn struct {
	net.Conn
	link *FaultyLink
}

func (c faultyConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		c.link.mu.Lock()
		drop := c.link.dropReads || slices.Contains(c.link.conns[:c.link.frozen], c.Conn)
		c.link.mu.Unlock()
		if !drop || err != nil {
			return n, err
		}
	}
}

// set closes the link's connections. While the link is down, new connections are rejected.
func (l *FaultyLink) set(down bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.conns {
		_ = conn.Close()
	}
	l.conns, l.down, l.dropReads, l.frozen = nil, down, false, 0
}

// Cut closes the connections and rejects new ones.
func (l *FaultyLink) Cut() { l.set(true) }

// Heal closes the connections and accepts new ones.
func (l *FaultyLink) Heal() { l.set(false) }

// LoseResponses drops all data from the node, until the next Cut or Heal.
func (l *FaultyLink) LoseResponses() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropReads = true
}

// Freeze silences the open connections without closing them, as a suspended leader does. New
// connections work, like those to its successor.
func (l *FaultyLink) Freeze() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.frozen = len(l.conns)
}
