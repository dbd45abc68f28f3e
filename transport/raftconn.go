package transport

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// userTimeout is the TCP user timeout of Raft connections. It detects a dead host while data is
	// in flight.
	userTimeout = 15 * time.Second

	// CallSilence is how long data may remain unacknowledged on a connection for calls between
	// nodes. It is shorter than the timeout for Raft traffic, because a node may stop reading Raft
	// traffic while it restores a snapshot.
	CallSilence = 5 * time.Second
)

// raftConn is a connection that its stream layer tracks and can close.
type raftConn struct {
	net.Conn
	layer  *StreamLayer
	remote *kvoncev1.PeerHello // guarded by layer.mu; nil until the handshake is done
	// incoming reports whether this is an inbound connection for Raft traffic. It is guarded by
	// layer.mu.
	incoming bool
	once     sync.Once
	err      error
}

// Close closes the connection. Repeated calls return the result of the first call.
func (c *raftConn) Close() error {
	c.once.Do(func() {
		c.layer.untrack(c)
		c.err = c.Conn.Close()
	})
	return c.err
}

// acceptedConn sets a deadline on every read in the middle of an RPC, but not on the wait for the
// next RPC.
//
// Raft sets no read deadline on the accepting side. A sender that hangs in the middle of a snapshot
// would block the receiver's main loop indefinitely, which would also block voting and shutdown. A
// single idle deadline for all reads does not work either, because peers pool their connections and
// may reuse them much later. For example, a deposed leader reuses its connections in its next
// election. If a connection had been closed as idle, the next RPC on it would fail.
//
// The two kinds of read can be distinguished because a Raft connection carries one RPC at a time
// (pipelining is off), and Raft does not read between the end of a request and its response. A read
// that follows a write is therefore waiting for the next RPC. Any other read is in the middle of an
// RPC, including the first read, since peers connect only when they have something to send. TCP
// keepalive detects a host that dies between RPCs. A peer that is merely suspended ties up only its
// few pooled connections.
//
// Writes have the same deadline. Responses are small, so a write blocks only if the peer is gone.
type acceptedConn struct {
	*raftConn
	timeout time.Duration
	between atomic.Bool // the last operation was a write, so no RPC is in progress
}

// Read reads from the connection. The timeout applies only while an RPC is in progress.
func (c *acceptedConn) Read(b []byte) (int, error) {
	var deadline time.Time
	if !c.between.Load() {
		deadline = time.Now().Add(c.timeout)
	}
	if err := c.SetReadDeadline(deadline); err != nil {
		return 0, err
	}
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.between.Store(false)
	}
	return n, err
}

// Write writes to the connection within the timeout.
func (c *acceptedConn) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	n, err := c.Conn.Write(b)
	c.between.Store(true)
	return n, err
}

func (l *StreamLayer) setTCPTimeout(c net.Conn, d time.Duration) {
	if err := BoundSilence(c, d); err != nil {
		l.log.Debug("cannot set TCP timeouts; a broken Raft connection will take longer to detect", "remote", c.RemoteAddr(), "err", err)
	}
}
