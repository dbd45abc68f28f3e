package transport

import (
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// pipe returns an accepted connection and its remote end.
func pipe(timeout time.Duration) (*acceptedConn, net.Conn) {
	near, far := net.Pipe()
	l := NewStreamLayer(nil, "", nil, StreamOptions{Logger: discardLogger()})
	return &acceptedConn{raftConn: &raftConn{Conn: near, layer: l}, timeout: timeout}, far
}

// A peer that stalls in the middle of an RPC times out. A peer that is idle between RPCs does not,
// because closing a pooled connection would fail the next RPC on it.
func TestReadDeadlineAppliesOnlyDuringRPC(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 15 * time.Second
		c, far := pipe(timeout)
		defer func() { require.NoError(t, c.Close()) }()
		buf := make([]byte, 16)
		go func() {
			_, _ = far.Write([]byte("request")) // errors show up in the reads below
			_, _ = far.Read(make([]byte, 16))
			<-time.After(time.Hour)
			_, _ = far.Write([]byte("next"))
		}()
		_, err := c.Read(buf)
		require.NoError(t, err)
		_, err = c.Write([]byte("response"))
		require.NoError(t, err)

		n, err := c.Read(buf)
		require.NoError(t, err, "there is no timeout between RPCs")
		require.Equal(t, "next", string(buf[:n]))

		begin := time.Now()
		_, err = c.Read(buf)
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.Equal(t, timeout, time.Since(begin))
	})
}

func TestFirstReadHasADeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := pipe(time.Second)
		_, err := c.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.NoError(t, c.Close())
	})
}

func TestWriteHasADeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := pipe(time.Second)
		_, err := c.Write([]byte("response"))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.NoError(t, c.Close())
	})
}
