package sim

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

const (
	// usualLatency is the one-way delay of a healthy link.
	usualLatency = time.Millisecond
	// synInterval is how often a dial over a cut link tries again.
	synInterval = time.Second
	// longestBackoff limits how long after a cut a connection retransmits.
	longestBackoff = 5 * time.Second
)

// network is TCP in memory, between named hosts. A node's host is named after its id.
type network struct {
	mu        sync.Mutex // also guards all hosts, links and connections
	listeners map[string]*listener
	conns     map[*conn]bool
	links     map[[2]string]*link
	latency   time.Duration
	// acceptTime is how long a listener takes to accept each connection of a client.
	acceptTime time.Duration
}

// link is one direction between two hosts. Their connections share it.
type link struct {
	cut bool
	// cutOnClose cuts the link when its sender next closes a connection.
	cutOnClose     bool
	bytesPerSecond int // 0 means unlimited
	busyUntil      time.Time
}

func newNetwork() *network {
	return &network{listeners: map[string]*listener{}, conns: map[*conn]bool{}, links: map[[2]string]*link{},
		latency: usualLatency}
}

// link requires n.mu.
func (n *network) link(from, to string) *link {
	key := [2]string{from, to}
	if n.links[key] == nil {
		n.links[key] = &link{}
	}
	return n.links[key]
}

func (l *link) repair() {
	l.cut, l.cutOnClose = false, false
	l.bytesPerSecond = 0
}

// transmit queues bytes on the link, and returns when the last of them leaves.
func (l *link) transmit(bytes int) time.Time {
	if now := time.Now(); l.busyUntil.Before(now) {
		l.busyUntil = now
	}
	if l.bytesPerSecond > 0 {
		l.busyUntil = l.busyUntil.Add(time.Duration(bytes) * time.Second / time.Duration(l.bytesPerSecond))
	}
	return l.busyUntil
}

// change modifies the network, and makes all readers look again.
func (n *network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	for c := range n.conns {
		c.signal()
	}
}

// cut holds the bytes that travel in one direction until heal, as retransmission would.
func (n *network) cut(from, to string) { n.change(func() { n.link(from, to).cut = true }) }

// cutAfterProbe cuts one direction as soon as the sender has probed the receiver. A probe uses a
// connection of its own, and closes it.
func (n *network) cutAfterProbe(from, to string) {
	n.change(func() { n.link(from, to).cutOnClose = true })
}

// limit sets the bandwidth of one direction.
func (n *network) limit(from, to string, bytesPerSecond int) {
	n.change(func() { n.link(from, to).bytesPerSecond = bytesPerSecond })
}

// delay sets the one-way latency of all links.
func (n *network) delay(latency time.Duration) { n.change(func() { n.latency = latency }) }

// slowAccepts makes each listener accept the clients' connections one at a time, as a node does whose
// CPU is busy with handshakes. A connection takes that time even if its client has closed it.
func (n *network) slowAccepts(each time.Duration) { n.change(func() { n.acceptTime = each }) }

func (n *network) timeToAccept(c *conn) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.peer.host.name != clientHost {
		return 0
	}
	return n.acceptTime
}

// healLink undoes cut, cutAfterProbe and limit in one direction.
func (n *network) healLink(from, to string) { n.change(func() { n.link(from, to).repair() }) }

// heal undoes cut, limit and delay, and delivers what healLate has held back.
func (n *network) heal() {
	n.change(func() {
		n.latency = usualLatency
		for _, l := range n.links {
			l.repair()
		}
		for c := range n.conns {
			c.retransmitAt = time.Time{}
		}
	})
}

// healLate is like heal, but only for the links for which heals returns true. New connections then
// work at once. Those with bytes in flight stay silent for longer, as TCP's backoff does.
func (n *network) healLate(heals func() bool) {
	n.change(func() {
		n.latency = usualLatency
		wasCut := map[*link]bool{}
		for _, l := range n.links {
			if heals() {
				wasCut[l] = l.cut
				l.repair()
			}
		}
		for c := range n.conns {
			if wasCut[c.peer.out] && len(c.incoming) > 0 {
				c.retransmitAt = time.Now().Add(rand.N(longestBackoff))
			}
		}
	})
}

// retransmitTo delivers to one host what healLate has held back.
func (n *network) retransmitTo(name string) {
	n.change(func() {
		for c := range n.conns {
			if c.host.name == name {
				c.retransmitAt = time.Time{}
			}
		}
	})
}

// reset breaks the matching connections, and drops their bytes in flight.
func (n *network) reset(match func(*conn) bool) {
	n.change(func() {
		for c := range n.conns {
			if match(c) {
				c.broken, c.peer.broken = true, true
			}
		}
	})
}

// host is one process. Once it is dead, it can neither listen nor dial.
type host struct {
	network *network
	name    string
	dead    bool
}

func (n *network) newHost(name string) *host { return &host{network: n, name: name} }

func (h *host) kill() {
	h.network.change(func() { h.dead = true })
	h.network.reset(func(c *conn) bool { return c.host == h })
}

// Listen implements cluster.Network.
func (h *host) Listen(address string) (net.Listener, error) {
	l := &listener{host: h, address: tcpAddress(address), backlog: make(chan *conn, 4096)}
	l.open, l.close = context.WithCancel(context.Background())
	h.network.change(func() {
		if !h.dead {
			h.network.listeners[address] = l
		}
	})
	return l, nil
}

// Dial implements cluster.Network.
func (h *host) Dial(ctx context.Context, address string) (net.Conn, error) {
	for delay := usualLatency; ; delay = synInterval {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if c, err := h.connect(address); c != nil || err != nil {
			return c, err
		}
	}
}

// connect returns neither a connection nor an error if the link is cut.
func (h *host) connect(address string) (net.Conn, error) {
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.listeners[address]
	if l != nil && (n.link(h.name, l.host.name).cut || n.link(l.host.name, h.name).cut) {
		return nil, nil
	}
	if h.dead || l == nil || l.host.dead || l.open.Err() != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	near, far := newConn(h, l.host, tcpAddress("127.0.0.1:32999")), newConn(l.host, h, l.address)
	near.peer, far.peer = far, near
	l.backlog <- far
	return near, nil
}

func tcpAddress(address string) net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address))
}

type listener struct {
	host    *host
	address net.Addr
	backlog chan *conn
	open    context.Context
	close   context.CancelFunc
}

func (l *listener) Addr() net.Addr { return l.address }
func (l *listener) Close() error   { l.close(); return nil }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		time.Sleep(l.host.network.timeToAccept(c))
		return c, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}
