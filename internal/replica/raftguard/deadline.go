package raftguard

import (
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// minLinkBytesPerSecond is the lowest link speed that RPC deadlines allow for. Heartbeats use half
// of this bandwidth.
const minLinkBytesPerSecond = 16 << 10

// Paced is a stream layer that extends each RPC's deadline in proportion to the size of the RPC.
// Raft uses one fixed timeout for RPCs of any size, and its timeout for snapshots is too short. The
// underlying connection detects dead peers, so this deadline does not have to.
type Paced struct{ raft.StreamLayer }

// Dial implements raft.StreamLayer.
func (p Paced) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	c, err := p.StreamLayer.Dial(address, timeout)
	if err != nil {
		return nil, err
	}
	return &deadlineConn{Conn: c}, nil
}

// deadlineConn extends its deadline on each write. It is not safe for concurrent use; with
// pipelining off, Raft uses a connection from one goroutine at a time.
type deadlineConn struct {
	net.Conn
	deadline time.Time // zero means no deadline
}

// SetDeadline implements net.Conn. Raft calls it before each RPC.
func (c *deadlineConn) SetDeadline(t time.Time) error {
	c.deadline = t
	return c.Conn.SetDeadline(t)
}

// Write implements net.Conn. It extends the deadline in proportion to len(b). The extension also
// applies to reading the response, because the written bytes may still be in network buffers.
func (c *deadlineConn) Write(b []byte) (int, error) {
	if !c.deadline.IsZero() {
		transferTime := time.Duration(len(b)) * time.Second / minLinkBytesPerSecond
		if err := c.SetDeadline(c.deadline.Add(transferTime)); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(b)
}
