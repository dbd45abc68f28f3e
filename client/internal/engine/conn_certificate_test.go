package engine_test

import (
	"context"
	"crypto/tls"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/internal/wire/certs"
)

// resetConn fails to write the HTTP/2 preface, as a socket does that the node has already closed. The
// node's alert is slower to be read.
type resetConn struct {
	net.Conn
	writes atomic.Int64
}

func (c *resetConn) Write(b []byte) (int, error) {
	if c.writes.Add(1) > 2 { // The TLS handshake takes two.
		return 0, os.NewSyscallError("write", syscall.EPIPE)
	}
	return c.Conn.Write(b)
}

func (c *resetConn) Read(b []byte) (int, error) {
	time.Sleep(time.Millisecond)
	return c.Conn.Read(b)
}

func TestBrokenPipeDoesNotHideAnExpiredCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := fake.NewCA(t)
		config := ca.ClientConfig(t)
		config.Certificates = []tls.Certificate{*ca.Issue(t, "anna")}
		time.Sleep(time.Until(config.Certificates[0].Leaf.NotAfter) + time.Hour)
		require.NoError(t, certs.Renew(string(ca), "node", certs.Node, []string{"127.0.0.1"}))
		listener, server := bufconn.Listen(1<<20), grpc.NewServer(grpc.Creds(ca.NodeKeys(t).Credentials()))
		go func() { _ = server.Serve(listener) }()
		defer server.Stop()
		dial := func(ctx context.Context, _ string) (net.Conn, error) {
			conn, err := listener.DialContext(ctx)
			return &resetConn{Conn: conn}, err
		}
		c := newFakeCluster(t, 1).open(WithTLS(config), WithDialOptions(grpc.WithContextDialer(dial)))
		require.ErrorContains(t, put(within(t, time.Second), c, "k"), `the client certificate "anna" `+
			`(issuer "kvonce authority of test", valid until 2002-01-01T00:00:00Z): remote error: tls: expired certificate`)
		time.Sleep(time.Second) // lets delayed reads finish, in virtual time
	})
}
