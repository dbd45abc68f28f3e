package client

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// watchesPerConn stays below a node's limit of 1,024 streams per connection.
	watchesPerConn = 1000
	// maxWatchSearches limits how many watches may search for a node concurrently. Otherwise, when
	// thousands of watches lose their node at once, their attempts would queue up and time out.
	maxWatchSearches = 256
	// watchWindow bounds the bytes that a slow consumer leaves buffered in this process.
	watchWindow = 1 << 20
	// watchLinger is how long an unused connection stays open for the next watch.
	watchLinger = time.Minute
	// watchRedial is how old a failed connection must be before it is replaced. It prevents
	// thousands of watches from each dialing a node that is down.
	watchRedial = 100 * time.Millisecond
)

// watchPool holds what the watches of one client share: connections, and what they have learned
// about restored clusters.
type watchPool struct {
	c *Client
	// searches is a semaphore with one slot for each watch that is searching for a node.
	searches chan struct{}

	mu sync.Mutex
	// conns is nil once the client is closed.
	conns map[*watchConn]struct{}
	// successors maps each incarnation to the incarnation that replaced it. The key "" maps to the
	// first incarnation seen.
	successors map[string]string
}

// watchConn is a connection that carries only watches.
type watchConn struct {
	*grpc.ClientConn
	addr   string
	dialed time.Time
	linger *time.Timer
	// received counts the bytes that have arrived.
	received atomic.Uint64
	// usable is cancelled when the connection is closed or its node stops responding.
	usable       context.Context
	markUnusable context.CancelFunc

	// Guarded by the pool's lock. A retired connection gets no new streams.
	streams int
	retired bool
}

func newWatchPool(c *Client) *watchPool {
	return &watchPool{c: c, searches: make(chan struct{}, maxWatchSearches), conns: map[*watchConn]struct{}{},
		successors: map[string]string{}}
}

// acquire returns a connection with capacity for one more stream. The caller must release it.
func (p *watchPool) acquire(addr string) (*watchConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns == nil {
		return nil, ErrClosed
	}
	for conn := range p.conns {
		if conn.addr == addr && !conn.retired && conn.streams < watchesPerConn {
			conn.streams++
			return conn, nil
		}
	}
	conn := &watchConn{addr: addr, dialed: time.Now(), streams: 1}
	var err error
	conn.ClientConn, err = p.c.dial(addr, grpc.WithStaticStreamWindowSize(watchWindow), // does no I/O
		grpc.WithTransportCredentials(countingCredentials{p.c.encryption(), &conn.received}))
	if err != nil {
		return nil, err
	}
	conn.usable, conn.markUnusable = context.WithCancel(context.Background())
	p.c.goroutines.Go(func() { p.probe(conn) })
	conn.linger = time.AfterFunc(watchLinger, func() { p.closeIfUnused(conn) })
	p.conns[conn] = struct{}{}
	return conn, nil
}

func (p *watchPool) release(conn *watchConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if conn.streams--; conn.streams > 0 || p.conns == nil {
		return
	}
	if conn.retired {
		// Let the timer close the connection, because closing can block if the node is
		// unresponsive.
		conn.linger.Reset(0)
	} else {
		conn.linger.Reset(watchLinger)
	}
}

func (p *watchPool) closeIfUnused(conn *watchConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, open := p.conns[conn]; open && conn.streams == 0 {
		delete(p.conns, conn)
		p.c.goroutines.Go(conn.close)
	}
}

func (conn *watchConn) close() {
	conn.linger.Stop()
	conn.markUnusable()
	_ = conn.Close() // a close error is irrelevant here
}

// close closes all connections in goroutines that the client then waits for.
func (p *watchPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for conn := range p.conns {
		p.c.goroutines.Go(conn.close)
	}
	p.conns = nil
}

// failed records why a stream ended, unless the reason is specific to that stream's watch.
func (p *watchPool) failed(conn *watchConn, err error) {
	rejection, rejected := errors.AsType[*Error](err)
	if rejected && !errors.Is(err, ErrUnavailable) {
		return
	}
	p.c.mu.Lock()
	p.c.engine.endpoints.update(conn.addr, func(r *addressRecord) { r.watchFailed = time.Now() })
	p.c.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	// Replace a broken connection, because gRPC would reconnect only after its own backoff, which
	// is much longer. Also replace one to a node that is not ready, because a load balancer can lead
	// a new connection to another node.
	notReady := rejected && rejection.Code != wireCode(kvoncev1.Code_BUSY)
	broken := conn.GetState() == connectivity.TransientFailure || errors.Is(err, errWatchSilent) || notReady
	if broken && time.Since(conn.dialed) >= watchRedial {
		conn.retired = true
	}
}

// candidates returns the addresses to try, in order.
func (p *watchPool) candidates() []string {
	p.c.mu.Lock()
	defer p.c.mu.Unlock()
	connected := ""
	if s := p.c.engine.stream; s != nil {
		connected = s.addr
	}
	return p.c.engine.endpoints.watchRound(connected, time.Now())
}

// redirect records the leader that a node reported, and returns the leader's address if the watch
// should try it. The session gets no hint, which would be out of date when it next reconnects.
func (p *watchPool) redirect(addr string, w *kvoncev1.Welcome) string {
	p.c.mu.Lock()
	defer p.c.mu.Unlock()
	e, leader := p.c.engine.endpoints, w.GetLeader().GetClientAddress()
	if w.GetLeader().GetNodeId() == w.GetNodeId() {
		leader = addr
	}
	if leader == "" || !e.learn(leader, w.GetIncarnation()) || e.neverWorked(leader) {
		return ""
	}
	if e.watchHint = leader; leader == addr || e.watchPenalty(leader, time.Now()) > 0 {
		return ""
	}
	return leader
}

// cluster returns the incarnation that a new watch expects, or "" if the client knows none.
func (p *watchPool) cluster() string {
	p.c.mu.Lock()
	cluster := string(p.c.engine.incarnation)
	p.c.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	for range len(p.successors) {
		if next, ok := p.successors[cluster]; ok {
			cluster = next
		}
	}
	return cluster
}

// follow makes later watches expect one cluster instead of another.
func (p *watchPool) follow(from, to string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.successors[from] = to
}

// recheckCluster is called when all endpoints belong to another cluster. Like any other call, a
// later watch may use that cluster once the client is no longer bound to its original cluster.
func (p *watchPool) recheckCluster() {
	p.mu.Lock()
	clear(p.successors)
	p.mu.Unlock()
	p.c.mu.Lock()
	defer p.c.mu.Unlock()
	if p.c.engine.incarnation != nil && p.c.session == nil {
		p.c.engine.verifyCluster = true
		p.c.wakeLocked()
	}
}
