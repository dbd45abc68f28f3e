package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// defaultReadTimeout is the default for StreamOptions.ReadTimeout.
const defaultReadTimeout = 15 * time.Second

const (
	// minAcceptDelay and maxAcceptDelay bound the backoff after a failed accept, for example when
	// the process is out of file descriptors.
	minAcceptDelay = 5 * time.Millisecond
	maxAcceptDelay = time.Second
)

// StreamOptions configures a StreamLayer. The zero value selects the defaults.
type StreamOptions struct {
	// ReadTimeout applies to accepted connections. It limits each write, and each read in the
	// middle of an RPC. It should exceed the time that a peer needs to read a snapshot chunk from
	// disk. 0 means defaultReadTimeout.
	ReadTimeout time.Duration
	// DialMap, if set, maps a Raft address to the address to dial, for NAT or fault injection.
	DialMap func(addr string) string
	// AddressBook, if set, resolves node IDs. Dial and DialCalls then take a node ID instead of an
	// address, and reject a peer with a different ID.
	AddressBook AddressBook
	// Accept and Connect, if set, encrypt connections. Accept receives a connection that has a
	// deadline and has not been read from. Connect opens a connection to addr by calling the dial
	// function, possibly more than once.
	Accept  func(net.Conn) (net.Conn, error)
	Connect func(ctx context.Context, addr string, dial func(context.Context) (net.Conn, error)) (net.Conn, error)
	// Allowed, if set, reports whether a connection is allowed. It is called after the connection's
	// handshake, and again by [StreamLayer.Recheck].
	Allowed func(net.Conn) bool
	// Lost, if set, is called in a new goroutine when a node's last inbound Raft connection closes.
	Lost func(nodeID string)
	// Logger is where the stream layer logs; nil means slog.Default().
	Logger *slog.Logger
}

// StreamLayer implements [raft.StreamLayer] over TCP and carries Peer service calls on the same
// port. Every connection starts with a handshake in which both nodes identify themselves.
// Handshakes run concurrently and have a deadline, so a stalled peer cannot block others.
type StreamLayer struct {
	listener net.Listener
	addr     net.Addr
	hellos   Hellos
	options  StreamOptions
	log      *slog.Logger
	throttle logthrottle.Throttle
	pending  pendingConns
	// handshakeTimeout is handshakeTimeout, except in tests.
	handshakeTimeout time.Duration

	open atomic.Bool
	// The rafts and calls listeners deliver Raft connections and Peer service connections after
	// their handshake.
	rafts, calls *peerListener
	// The done context is cancelled when the layer is closed.
	done    context.Context
	finish  context.CancelFunc
	workers sync.WaitGroup

	mu    sync.Mutex
	conns map[*raftConn]struct{} // nil once closed
}

var _ raft.StreamLayer = (*StreamLayer)(nil)

// advertised is the address that peers dial. Host names are not resolved locally.
type advertised string

func (advertised) Network() string  { return "tcp" }
func (a advertised) String() string { return string(a) }

// NewStreamLayer creates a stream layer that owns lis. The advertise argument is the host:port that
// peers dial. The layer accepts no connections until Run is called, and accepts only probes until
// Open is called.
func NewStreamLayer(lis net.Listener, advertise string, h Hellos, o StreamOptions) *StreamLayer {
	if o.ReadTimeout <= 0 {
		o.ReadTimeout = defaultReadTimeout
	}
	if o.DialMap == nil {
		o.DialMap = func(addr string) string { return addr }
	}
	if o.Accept == nil {
		o.Accept = func(c net.Conn) (net.Conn, error) { return c, nil }
	}
	if o.Allowed == nil {
		o.Allowed = func(net.Conn) bool { return true }
	}
	if o.Connect == nil {
		o.Connect = func(ctx context.Context, _ string, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
			return dial(ctx)
		}
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	l := &StreamLayer{
		listener:         lis,
		addr:             advertised(advertise),
		hellos:           h,
		options:          o,
		log:              o.Logger,
		pending:          pendingConns{limit: maxPendingHandshakes},
		handshakeTimeout: handshakeTimeout,
		conns:            make(map[*raftConn]struct{}),
	}
	l.done, l.finish = context.WithCancel(context.Background())
	l.rafts, l.calls = newPeerListener(l.done, l.addr), newPeerListener(l.done, l.addr)
	return l
}

// Addr returns the advertised address.
func (l *StreamLayer) Addr() net.Addr { return l.addr }

// Open starts accepting Raft connections and peer calls. Until then, only probes succeed.
func (l *StreamLayer) Open() { l.open.Store(true) }

// Run accepts connections until ctx is done or Close is called. It then closes the layer and waits
// for pending handshakes.
func (l *StreamLayer) Run(ctx context.Context) error {
	defer context.AfterFunc(ctx, l.shutdown)()
	defer l.workers.Wait()
	defer l.shutdown()
	delay := minAcceptDelay
	for {
		c, err := l.listener.Accept()
		switch {
		case l.done.Err() != nil:
			if err == nil {
				_ = c.Close() // accepted just as the layer closed
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("transport: raft listener: %w", err)
		case err != nil:
			l.log.Error("cannot accept Raft connections", "err", err, "retry_after", delay)
			l.pause(delay)
			delay = min(2*delay, maxAcceptDelay)
		default:
			delay = minAcceptDelay
			l.workers.Go(func() { l.admit(c) })
		}
	}
}

func (l *StreamLayer) pause(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-l.done.Done():
	}
}

// Accept returns the next Raft connection after its handshake, or net.ErrClosed after Close.
func (l *StreamLayer) Accept() (net.Conn, error) { return l.rafts.Accept() }

// Close closes the listener and all connections, unblocking pending operations. Call it before
// waiting for Raft to shut down, because Raft may be blocked in a stalled snapshot transfer.
func (l *StreamLayer) Close() error {
	l.shutdown()
	return nil
}

func (l *StreamLayer) shutdown() {
	l.finish()
	if err := l.listener.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		l.log.Warn("cannot close the Raft listener", "err", err)
	}
	l.mu.Lock()
	open := l.conns
	l.conns = nil
	l.mu.Unlock()
	for c := range open {
		_ = c.Close() // the peer may have closed it already
	}
}

// track sets the TCP timeouts of an inbound or outbound connection, so that dead hosts are
// detected. It also registers the connection, so that closing the layer closes the connection. If
// the layer is already closed, the connection is closed immediately.
func (l *StreamLayer) track(c net.Conn) (*raftConn, error) {
	l.setTCPTimeout(c, userTimeout)
	rc := &raftConn{Conn: c, layer: l}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns == nil {
		_ = c.Close()
		return nil, net.ErrClosed
	}
	l.conns[rc] = struct{}{}
	return rc, nil
}

// errTLSRequired means that the cluster started requiring TLS after a connection was opened.
var errTLSRequired = errors.New("the connection is not encrypted, but the cluster requires TLS")

// registerPeer records the peer's hello for use by Recheck, and then validates the connection. This
// order ensures that a concurrent policy change is caught either here or by Recheck.
func (l *StreamLayer) registerPeer(c *raftConn, remote *kvoncev1.PeerHello) error {
	l.mu.Lock()
	c.remote = remote
	l.mu.Unlock()
	if !l.options.Allowed(c.Conn) {
		return errTLSRequired
	}
	return l.check(remote)
}

// Recheck closes open connections that no longer pass Hellos.Check or StreamOptions.Allowed.
func (l *StreamLayer) Recheck() {
	l.mu.Lock()
	open := slices.Collect(maps.Keys(l.conns))
	open = slices.DeleteFunc(open, func(c *raftConn) bool {
		return c.remote == nil || (l.options.Allowed(c.Conn) && l.check(c.remote) == nil)
	})
	l.mu.Unlock()
	for _, c := range open {
		_ = c.Close() // the peer may have closed it already
	}
}

func (l *StreamLayer) untrack(c *raftConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, open := l.conns[c]
	delete(l.conns, c)
	if id := c.remote.GetNodeId(); open && c.incoming && l.options.Lost != nil && !l.connectedLocked(id) {
		go l.options.Lost(id)
	}
}

// Connected reports whether this node has an open inbound Raft connection from the given node.
func (l *StreamLayer) Connected(nodeID string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.connectedLocked(nodeID)
}

// connectedLocked is like Connected, but the caller must hold l.mu.
func (l *StreamLayer) connectedLocked(nodeID string) bool {
	for c := range l.conns {
		if c.incoming && c.remote.GetNodeId() == nodeID {
			return true
		}
	}
	return false
}

// admit performs the handshake on an accepted connection, and passes the connection to the listener
// that matches its purpose.
func (l *StreamLayer) admit(raw net.Conn) {
	encrypted, err := l.encrypt(raw)
	if err != nil {
		_ = raw.Close()
		l.logRejection(raw.RemoteAddr(), err)
		return
	}
	c, err := l.track(encrypted)
	if err != nil {
		return
	}
	remote, err := l.acceptHelloWithDeadline(c)
	if err == nil && remote != nil {
		err = l.registerPeer(c, remote)
	}
	if err != nil || remote == nil {
		_ = c.Close()
		l.logRejection(raw.RemoteAddr(), err)
		return
	}
	l.hellos.Learned(remote, raw.RemoteAddr().String())
	if remote.GetPurpose() == kvoncev1.PeerHello_CALLS {
		l.deliver(c, l.calls) // gRPC handles idle connections itself
		return
	}
	l.mu.Lock()
	c.incoming = true
	l.mu.Unlock()
	l.deliver(&acceptedConn{raftConn: c, timeout: l.options.ReadTimeout}, l.rafts)
}

// encrypt calls StreamOptions.Accept to detect TLS and perform the TLS handshake. The call must
// finish within the handshake timeout.
func (l *StreamLayer) encrypt(raw net.Conn) (net.Conn, error) {
	defer l.pending.add(raw)()
	defer context.AfterFunc(l.done, func() { _ = raw.Close() })()
	if err := raw.SetDeadline(time.Now().Add(l.handshakeTimeout)); err != nil {
		return nil, err
	}
	return l.options.Accept(raw)
}

func (l *StreamLayer) acceptHelloWithDeadline(c *raftConn) (*kvoncev1.PeerHello, error) {
	defer l.pending.add(c)()
	if err := c.SetDeadline(time.Now().Add(l.handshakeTimeout)); err != nil {
		return nil, err
	}
	return l.acceptHello(c)
}

// deliver passes a connection to a listener. It closes the connection if the listener's Accept
// method is not called in time.
func (l *StreamLayer) deliver(c net.Conn, to *peerListener) {
	timer := time.NewTimer(l.handshakeTimeout)
	defer timer.Stop()
	if err := c.SetDeadline(time.Time{}); err != nil {
		_ = c.Close() // the peer has closed the connection
		return
	}
	select {
	case to.conns <- c:
	case <-timer.C:
		_ = c.Close()
	case <-to.open.Done():
		_ = c.Close()
	}
}

// logRejection logs why an accepted connection was closed, unless the connection was a probe or
// sent no data.
func (l *StreamLayer) logRejection(addr net.Addr, err error) {
	if err == nil || errors.Is(err, io.EOF) || l.done.Err() != nil {
		return
	}
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
		err = fmt.Errorf("handshake timed out: %w", err)
	}
	if ok, _ := l.throttle.Allow(hostOf(addr), time.Now()); ok {
		l.log.Warn("raft connection rejected", "remote", addr.String(), "err", err)
	}
}

// Dial connects to a node's Raft port within timeout, including the handshake. It returns a
// *RejectedError if either node rejects the other.
func (l *StreamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(l.done, timeout)
	defer cancel()
	return l.dial(ctx, string(address), kvoncev1.PeerHello_RAFT)
}

// dial opens a connection that both nodes must validate. The target is a node id if
// StreamOptions.AddressBook is set, and an address otherwise.
func (l *StreamLayer) dial(ctx context.Context, target string, p kvoncev1.PeerHello_Purpose) (net.Conn, error) {
	if l.options.AddressBook == nil {
		return l.dialAt(ctx, "", target, p)
	}
	return tryAddresses(ctx, l.options.AddressBook, target, func(ctx context.Context, addr string) (net.Conn, error) {
		return l.dialAt(ctx, target, addr, p)
	})
}

// dialAt connects to an address. If id is not empty, it rejects a node with a different id.
func (l *StreamLayer) dialAt(ctx context.Context, id, addr string, p kvoncev1.PeerHello_Purpose) (net.Conn, error) {
	c, remote, err := l.connect(ctx, addr, p)
	if err != nil {
		return nil, err
	}
	if err = checkNodeID(id, remote); err == nil {
		err = l.registerPeer(c, remote)
	}
	if err != nil {
		_ = c.Close()
		return nil, &RejectedError{Address: addr, Reason: sanitizeReason(err.Error()), Local: true}
	}
	l.hellos.Learned(remote, addr)
	return c, nil
}

// Probe returns the identity of the node at a Raft address, even if that node has not started.
// Neither node validates the other's hello.
func (l *StreamLayer) Probe(ctx context.Context, addr string) (*kvoncev1.PeerHello, error) {
	ctx, cancel := l.handshakeContext(ctx)
	defer cancel()
	c, remote, err := l.connect(ctx, addr, kvoncev1.PeerHello_PROBE)
	if err != nil {
		return nil, err
	}
	return remote, c.Close()
}

// handshakeContext returns a context that is cancelled after the handshake timeout or when the
// layer closes.
func (l *StreamLayer) handshakeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, l.handshakeTimeout)
	stop := context.AfterFunc(l.done, cancel)
	return ctx, func() { stop(); cancel() }
}

// connect dials and exchanges hellos, and fails if ctx is cancelled first. The returned connection
// has no deadline.
func (l *StreamLayer) connect(ctx context.Context, addr string, p kvoncev1.PeerHello_Purpose) (*raftConn, *kvoncev1.PeerHello, error) {
	raw, err := l.options.Connect(ctx, addr, func(ctx context.Context) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "tcp", l.options.DialMap(addr))
	})
	if err != nil {
		return nil, nil, err
	}
	c, err := l.track(raw)
	if err != nil {
		return nil, nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	remote, err := l.exchange(c, addr, p)
	if !stop() {
		// The AfterFunc callback has started and may move the deadline into the past at any moment,
		// so the connection is unusable.
		err = fmt.Errorf("transport: handshake with %s: %w", addr, ctx.Err())
	}
	if err != nil {
		_ = c.Close()
		return nil, nil, err
	}
	return c, remote, nil
}
