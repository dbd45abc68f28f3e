package httpapi

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

// pipeListener is a listener with in-memory connections, whose deadlines use the fake clock of a
// synctest bubble.
type pipeListener chan net.Conn

func (p pipeListener) Accept() (net.Conn, error) {
	c, ok := <-p
	if !ok {
		return nil, net.ErrClosed
	}
	return c, nil
}

func (p pipeListener) Close() error {
	close(p)
	return nil
}

func (p pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func TestSlowClientsAreDisconnected(t *testing.T) {
	for _, c := range []struct {
		sent, response string
		after          time.Duration
	}{
		{"GET /v1/kv/k HTTP/1.1\r\nHost: ", "", readHeaderTimeout},
		{"PUT /v1/kv/k HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf", "HTTP/1.1 400", readTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			server, port := NewServer(stubNode{}, prometheus.NewRegistry()), make(pipeListener)
			served := make(chan error, 1)
			go func() { served <- server.Serve(port) }()
			client, accepted := net.Pipe()
			port <- accepted
			began := time.Now()
			_, err := io.WriteString(client, c.sent)
			require.NoError(t, err)
			response, err := io.ReadAll(bufio.NewReader(client))
			require.NoError(t, err, "the server must close the connection")
			require.True(t, strings.HasPrefix(string(response), c.response), "%s", response)
			require.InDelta(t, c.after, time.Since(began), float64(time.Second))
			require.NoError(t, server.Close())
			require.ErrorIs(t, <-served, http.ErrServerClosed)
		})
	}
}

// If a client does not read its response, the server closes the connection after writeTimeout.
func TestUnreadResponseTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, port := NewServer(stubNode{response: readResponse(false, someKey)}, prometheus.NewRegistry()), make(pipeListener)
		served := make(chan error, 1)
		go func() { served <- server.Serve(port) }()
		client, accepted := net.Pipe()
		ended := make(chan struct{})
		port <- &closeNotifier{Conn: accepted, closed: ended}
		began := time.Now()
		_, err := io.WriteString(client, "GET /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.NoError(t, err)
		<-ended
		require.InDelta(t, writeTimeout, time.Since(began), float64(time.Second))
		require.NoError(t, server.Close())
		require.ErrorIs(t, <-served, http.ErrServerClosed)
	})
}

// closeNotifier is a connection that signals when it is closed.
type closeNotifier struct {
	net.Conn
	once   sync.Once
	closed chan struct{}
}

func (c *closeNotifier) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
