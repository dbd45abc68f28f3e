package secure

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// busyNode is a node whose turns are all taken. It runs on virtual time, over unbuffered pipes.
type busyNode struct {
	*Keys
	t      *testing.T
	caller *tls.Config
	http   *http.Server
	conns  pipeListener
	// replied receives the names of the clients in the order in which the node computes its replies.
	replied chan string
}

type pipeListener chan net.Conn

func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }
func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func withBusyNode(t *testing.T, test func(*testing.T, *busyNode)) {
	synctest.Test(t, func(t *testing.T) {
		files := authority(t)
		caller, err := Caller(files("caller"))
		require.NoError(t, err)
		caller.ServerName, caller.NextProtos = "127.0.0.1", []string{"h2", "http/1.1"}
		n := &busyNode{Keys: keys(t, files("node"), true), t: t, caller: caller, conns: make(pipeListener),
			http: &http.Server{ReadHeaderTimeout: setupAfterWait}, replied: make(chan string, 10)}
		n.handshakes.running = maxHandshakes()
		go func() { _ = n.ServeHTTP(n.http, n.conns) }()
		t.Cleanup(func() { _ = n.http.Close() }) // after the clients, which never read a closing alert
		test(t, n)
	})
}

// turnRecorder reports when a queued connection gets its turn, which restarts its setup timeout.
type turnRecorder struct {
	net.Conn
	record func()
}

func (c turnRecorder) SetDeadline(at time.Time) error {
	if time.Until(at) == setupAfterWait {
		c.record()
	}
	return c.Conn.SetDeadline(at)
}

func (n *busyNode) connect(p port, name string) net.Conn {
	client, server := net.Pipe()
	n.t.Cleanup(func() { _ = client.Close() })
	recorded := turnRecorder{server, func() { n.replied <- name }}
	if p == httpPort {
		n.conns <- recorded
		return client
	}
	require.NoError(n.t, server.SetDeadline(time.Now().Add(setupAfterWait))) // as gRPC does
	go func() { _, _, _ = n.Credentials().ServerHandshake(recorded) }()
	return client
}

// handshake starts a client's handshake, and returns once it is complete or blocked.
func (n *busyNode) handshake(c net.Conn) <-chan error {
	result := make(chan error, 1)
	go func() { result <- tls.Client(c, n.caller).Handshake() }()
	synctest.Wait()
	return result
}

func (n *busyNode) requireCounts(waiting int, dropped uint64) {
	n.t.Helper()
	synctest.Wait()
	gotWaiting, gotDropped := n.Handshakes()
	require.Equal(n.t, waiting, gotWaiting, "waiting")
	require.Equal(n.t, dropped, gotDropped, "dropped")
}

func TestNewestHandshakeGoesFirstAndPortsAlternate(t *testing.T) {
	withBusyNode(t, func(t *testing.T, n *busyNode) {
		results := []<-chan error{n.handshake(n.connect(httpPort, "probe 1")), n.handshake(n.connect(httpPort, "probe 2"))}
		for _, name := range []string{"a", "b", "c"} {
			results = append(results, n.handshake(n.connect(grpcPort, name)))
		}
		time.Sleep(setupAfterWait + time.Second) // The wait does not count toward the setup timeout.
		n.requireCounts(5, 0)
		n.handshakes.release()
		for _, result := range results {
			require.NoError(t, <-result)
		}
		for _, name := range []string{"probe 2", "c", "probe 1", "b", "a"} {
			require.Equal(t, name, <-n.replied)
		}
		n.requireCounts(0, 0)
		require.Equal(t, maxHandshakes()-1, n.handshakes.running)
	})
}

func TestHandshakeOfDepartedClientIsNotComputed(t *testing.T) {
	withBusyNode(t, func(t *testing.T, n *busyNode) {
		for p := range portCount {
			c := n.connect(p, "departed")
			n.handshake(c)
			require.NoError(t, c.Close())
		}
		n.requireCounts(0, 2)
		require.Empty(t, n.replied)
	})
}

func TestDroppedHandshakeLooksLikeAClosedConnection(t *testing.T) {
	withBusyNode(t, func(t *testing.T, n *busyNode) {
		for p := range portCount {
			require.Equal(t, io.EOF, <-n.handshake(n.connect(p, "late")), "clients may not retry after a TLS alert")
		}
		n.requireCounts(0, 2)
	})
}

// deafConn never reads the node's reply.
type deafConn struct {
	net.Conn
	done <-chan struct{}
}

func (c deafConn) Read([]byte) (int, error) { <-c.done; return 0, io.EOF }

func TestSlowOrRejectedClientHoldsNoTurn(t *testing.T) {
	withBusyNode(t, func(t *testing.T, n *busyNode) {
		n.handshakes.release()
		outdated := n.caller.Clone()
		outdated.MinVersion, outdated.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
		for p := range portCount {
			_, err := n.connect(p, "partial hello").Write([]byte{tlsRecord, 3, 1})
			require.NoError(t, err)
			n.handshake(deafConn{n.connect(p, "deaf"), t.Context().Done()})
			n.requireCounts(0, 0)
			require.ErrorContains(t, tls.Client(n.connect(p, "outdated"), outdated).Handshake(), "protocol version")
			result := n.handshake(n.connect(p, "healthy"))
			n.requireCounts(0, 0)
			require.NoError(t, <-result)
		}
	})
}

func TestPeerHandshakeIsNotQueued(t *testing.T) {
	withBusyNode(t, func(t *testing.T, n *busyNode) {
		client, server := net.Pipe()
		n.caller.Certificates = []tls.Certificate{n.current().certificate}
		result := n.handshake(client)
		_, err := n.AcceptNode(server)
		require.NoError(t, err)
		require.NoError(t, <-result)
	})
}

func TestHTTPShutdownDropsQueuedHandshakes(t *testing.T) {
	withBusyNode(t, func(t *testing.T, n *busyNode) {
		n.handshake(n.connect(httpPort, "queued"))
		stopped := make(chan error, 1)
		go func() { stopped <- n.http.Shutdown(t.Context()) }()
		n.requireCounts(0, 1)
		require.NoError(t, <-stopped)
	})
}
