package budget

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestKernelBuffersLittleForAStalledClient(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.(*net.TCPConn).SetReadBuffer(64<<10))
	server, err := new(Connections).Listen(l, 1).Accept()
	require.NoError(t, err)
	defer server.Close()
	require.NoError(t, server.SetWriteDeadline(time.Now().Add(30*time.Millisecond)))
	n, err := server.Write(make([]byte, 8<<20))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	require.Less(t, n, 512<<10)
}
