package transport

import (
	"container/list"
	"net"
	"sync"
)

// maxPendingHandshakes limits the number of accepted Raft connections that have not finished their
// handshake.
const maxPendingHandshakes = 256

// pendingConns holds the connections that are in their handshake, oldest first. At the limit, the
// oldest is closed. A real handshake takes milliseconds, so the oldest connection is most likely
// idle. Closing the newest instead would let a few idle connections lock out all peers until they
// time out.
type pendingConns struct {
	limit int

	mu    sync.Mutex
	conns list.List // of net.Conn
}

// add starts tracking a connection, and closes the oldest one if the limit is exceeded. The caller
// must call remove when the handshake is finished.
func (p *pendingConns) add(c net.Conn) (remove func()) {
	e, surplus := p.push(c)
	if surplus != nil {
		_ = surplus.Close() // The connection's handshake goroutine reports the error.
	}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.conns.Remove(e)
	}
}

func (p *pendingConns) push(c net.Conn) (e *list.Element, surplus net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e = p.conns.PushBack(c)
	if p.conns.Len() > p.limit {
		surplus = p.conns.Remove(p.conns.Front()).(net.Conn)
	}
	return e, surplus
}
