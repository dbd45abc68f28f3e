package budget

import (
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// SpareConnections is how many connections a full port accepts for operators and probes.
	SpareConnections = 32
	// spareGrace is how long a spare connection keeps its slot without an operator's request.
	spareGrace = 250 * time.Millisecond
	// minIdle is how long a regular connection keeps its slot without any request or stream.
	minIdle = 2 * time.Second
	// idleScanInterval is the pause after a request on a spare connection has found no idle one.
	idleScanInterval = 100 * time.Millisecond
	// slotPollInterval is how often a new connection looks for a slot while none is available.
	slotPollInterval = 2 * time.Millisecond

	// ConnectionsFull explains why a request on a spare connection is rejected.
	ConnectionsFull = "this node is at its connection limit; reuse and close clients, or retry later"
)

// Connections limits the connections of one port. A full port keeps accepting, because only a
// request shows whether the caller is an operator. The zero value is ready for Listen.
type Connections struct {
	mu             sync.Mutex
	limit          int
	regular, spare map[*Conn]struct{}
	nextScan       time.Time

	rejected, evicted atomic.Uint64
}

// Listen sets the limit, and returns a listener whose connections are of type *Conn.
func (p *Connections) Listen(l net.Listener, limit int) net.Listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.limit = limit; p.regular == nil {
		p.regular, p.spare = map[*Conn]struct{}{}, map[*Conn]struct{}{}
	}
	return &limitedListener{Listener: l, pool: p}
}

func (p *Connections) stats(name string) Stats {
	p.mu.Lock()
	defer p.mu.Unlock()
	return Stats{name, int64(len(p.regular)), int64(p.limit), p.rejected.Load(), p.evicted.Load()}
}

// place gives c a slot if one is free. Otherwise it returns a connection to close first, if any.
func (p *Connections) place(c *Conn) (placed bool, victim *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.lastUsed.Store(int64(uptime()))
	if len(p.regular) < p.limit {
		p.regular[c] = struct{}{}
		return true, nil
	}
	if idle := longestUnused(p.regular, minIdle); idle != nil {
		return false, idle
	}
	if len(p.spare) < SpareConnections {
		c.spare.Store(true)
		p.spare[c] = struct{}{}
		return true, nil
	}
	return false, longestUnused(p.spare, spareGrace)
}

func longestUnused(conns map[*Conn]struct{}, atLeast time.Duration) (found *Conn) {
	oldest := int64(uptime() - atLeast)
	for c := range conns {
		if last := c.lastUsed.Load(); last <= oldest && !c.inUse() {
			found, oldest = c, last
		}
	}
	return found
}

var processStart = time.Now()

// uptime is a monotonic clock whose readings fit in an atomic integer.
func uptime() time.Duration { return time.Since(processStart) }

type limitedListener struct {
	net.Listener
	pool   *Connections
	closed atomic.Bool
}

// Accept implements net.Listener.
func (l *limitedListener) Accept() (net.Conn, error) {
	// Let the previous connection's goroutine run first. A burst then waits in the kernel's backlog,
	// instead of in the scheduler's queue, ahead of Raft.
	runtime.Gosched()
	socket, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	LimitUnsent(socket)
	c := &Conn{Conn: socket, pool: l.pool}
	for !l.closed.Load() {
		switch placed, victim := l.pool.place(c); {
		case placed:
			return c, nil
		case victim != nil:
			l.pool.evicted.Add(1)
			_ = victim.Close() // the client may have closed it already
		default:
			time.Sleep(slotPollInterval)
		}
	}
	_ = socket.Close()
	return nil, net.ErrClosed
}

// Close implements net.Listener.
func (l *limitedListener) Close() error {
	l.closed.Store(true)
	return l.Listener.Close()
}

// Conn is a connection that holds a regular or a spare slot.
type Conn struct {
	net.Conn
	pool  *Connections
	spare atomic.Bool
	// requests counts the open requests and streams, and operations those of operators and probes.
	requests, operations atomic.Int64
	lastUsed             atomic.Int64 // an uptime
}

// Begin records the start of a request or stream. The operation argument reports that it comes from
// an operator or a probe; no other request keeps a spare connection open.
func (c *Conn) Begin(operation bool) {
	if c.requests.Add(1); operation {
		c.operations.Add(1)
	}
}

// End records the end of a request or stream. It takes the same argument as Begin.
func (c *Conn) End(operation bool) {
	if operation || !c.spare.Load() {
		c.lastUsed.Store(int64(uptime()))
	}
	if c.requests.Add(-1); operation {
		c.operations.Add(-1)
	}
}

func (c *Conn) inUse() bool {
	return c.operations.Load() > 0 || (!c.spare.Load() && c.requests.Load() > 0)
}

// Spare reports whether only operators and probes may use the connection. It first moves the
// connection to a regular slot if one has become free or idle.
func (c *Conn) Spare() bool {
	if !c.spare.Load() {
		return false
	}
	if idle := c.promote(); idle != nil {
		c.pool.evicted.Add(1)
		_ = idle.Close() // the client may have closed it already
	}
	return c.spare.Load()
}

// promote gives a spare connection a regular slot if it can, and returns the slot's idle owner, if any.
func (c *Conn) promote() (idle *Conn) {
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, open := p.spare[c]; !open {
		return nil
	}
	if len(p.regular) >= p.limit {
		if time.Now().Before(p.nextScan) {
			return nil
		}
		if idle = longestUnused(p.regular, minIdle); idle == nil {
			p.nextScan = time.Now().Add(idleScanInterval)
			return nil
		}
		delete(p.regular, idle)
	}
	delete(p.spare, c)
	p.regular[c] = struct{}{}
	c.spare.Store(false)
	c.lastUsed.Store(int64(uptime()))
	return idle
}

// Reject records that an application uses a spare connection, which is then the first to be closed.
func (c *Conn) Reject() {
	c.pool.rejected.Add(1)
	c.lastUsed.Store(int64(uptime() - time.Hour))
}

// Close frees the slot and closes the connection.
func (c *Conn) Close() error {
	c.pool.mu.Lock()
	delete(c.pool.regular, c)
	delete(c.pool.spare, c)
	c.pool.mu.Unlock()
	return c.Conn.Close()
}
