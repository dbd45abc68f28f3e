package secure

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// played is a connection from which some bytes come, and that forgets what is written to it.
type played struct {
	net.Conn
	in io.Reader
}

func (p played) Read(b []byte) (int, error)  { return p.in.Read(b) }
func (p played) Write(b []byte) (int, error) { return len(b), nil }

// clientHello is what a caller in TLS sends first.
func clientHello(f *testing.F) []byte {
	here, there := net.Pipe()
	go func() {
		_ = tls.Client(here, &tls.Config{ServerName: "node"}).Handshake() // which nobody answers
		_ = here.Close()
	}()
	b := make([]byte, 16<<10)
	n, err := there.Read(b)
	require.NoError(f, err)
	require.NoError(f, there.Close())
	return b[:n]
}

// Whatever a connection begins with, it is plain text that loses no byte, or there is no way in without a whole handshake.
func FuzzFirstBytes(f *testing.F) {
	f.Add([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
	f.Add([]byte("KVR1\x00\x00\x00\x00"))
	f.Add([]byte{tlsRecord, 3, 1, 0xff, 0xff})
	f.Add(clientHello(f))
	node := keys(f, authority(f)("node"), false)
	f.Fuzz(func(t *testing.T, in []byte) {
		c, err := node.AcceptNode(played{in: bytes.NewReader(in)})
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
