package secure

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// replayConn is a connection that reads from a fixed input and discards writes.
type replayConn struct {
	net.Conn
	in io.Reader
}

func (p replayConn) Read(b []byte) (int, error)  { return p.in.Read(b) }
func (p replayConn) Write(b []byte) (int, error) { return len(b), nil }

// clientHello returns the first bytes that a TLS client sends.
func clientHello(f *testing.F) []byte {
	here, there := net.Pipe()
	go func() {
		_ = tls.Client(here, &tls.Config{ServerName: "node"}).Handshake() // fails, since the server never responds
		_ = here.Close()
	}()
	b := make([]byte, 16<<10)
	n, err := there.Read(b)
	require.NoError(f, err)
	require.NoError(f, there.Close())
	return b[:n]
}

// For any input, a connection is either treated as plaintext with no bytes lost, or rejected
// because it does not complete a TLS handshake.
func FuzzFirstBytes(f *testing.F) {
	f.Add([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
	f.Add([]byte("KVR1\x00\x00\x00\x00"))
	f.Add([]byte{tlsRecord, 3, 1, 0xff, 0xff})
	f.Add(clientHello(f))
	node := keys(f, authority(f)("node"), false)
	f.Fuzz(func(t *testing.T, in []byte) {
		c, err := node.AcceptNode(replayConn{in: bytes.NewReader(in)})
		if len(in) == 0 || in[0] == tlsRecord {
			require.Error(t, err)
			return
		}
		require.NoError(t, err)
		all, err := io.ReadAll(c)
		require.NoError(t, err)
		require.Equal(t, in, all)
	})
}
