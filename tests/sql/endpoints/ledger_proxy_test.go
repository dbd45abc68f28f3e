package endpoints

import (
	"bytes"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// commitCutter is a proxy that can close a connection in place of the response to a COMMIT.
// sqlserver.Proxy can only lose the COMMIT itself.
type commitCutter struct {
	addr   string
	marker atomic.Pointer[string]
	cuts   atomic.Int64
}

func startCommitCutter(t *testing.T, socket string) *commitCutter {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	c := &commitCutter{addr: listener.Addr().String()}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go c.serve(client, socket)
		}
	}()
	return c
}

// cutAfter selects the next transaction that sends the text.
func (c *commitCutter) cutAfter(text string) { c.marker.Store(&text) }

func (c *commitCutter) serve(client net.Conn, socket string) {
	server, err := net.Dial("unix", socket)
	if err != nil {
		client.Close()
		return
	}
	var selected, committing atomic.Bool
	go forwardWhile(server, client, func(request []byte) bool {
		if marker := c.marker.Load(); marker != nil && bytes.Contains(request, []byte(*marker)) {
			selected.Store(c.marker.CompareAndSwap(marker, nil))
		}
		if selected.Load() && bytes.HasSuffix(bytes.ToUpper(bytes.TrimRight(request, "\x00")), []byte("COMMIT")) {
			committing.Store(true)
		}
		return true
	})
	forwardWhile(client, server, func([]byte) bool {
		cut := committing.Load()
		if cut {
			c.cuts.Add(1)
		}
		return !cut
	})
}

func forwardWhile(to, from net.Conn, pass func([]byte) bool) {
	defer to.Close()
	for buffer := make([]byte, 32<<10); ; {
		n, err := from.Read(buffer)
		if err != nil || !pass(buffer[:n]) {
			return
		}
		_, _ = to.Write(buffer[:n]) // The other direction notices a closed connection.
	}
}
