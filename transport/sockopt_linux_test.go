package transport

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// userTimeoutOf returns the TCP user timeout of a connection.
func userTimeoutOf(t *testing.T, c net.Conn) time.Duration {
	raw, err := c.(*raftConn).Conn.(*net.TCPConn).SyscallConn()
	require.NoError(t, err)
	var ms int
	require.NoError(t, raw.Control(func(fd uintptr) { ms, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) }))
	require.NoError(t, err)
	return time.Duration(ms) * time.Millisecond
}

// Connections for peer calls detect a partition within seconds. Raft connections have a longer
// timeout, so that they survive while the receiver restores a snapshot.
func TestPeerConnectionsHaveTCPUserTimeout(t *testing.T) {
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "b"}, StreamOptions{})
	b.Open()
	calls, err := a.DialCalls(t.Context(), b.port)
	require.NoError(t, err)
	raft, err := a.dial(b)
	require.NoError(t, err)
	require.Equal(t, []time.Duration{CallSilence, userTimeout}, []time.Duration{userTimeoutOf(t, calls), userTimeoutOf(t, raft)})
}
