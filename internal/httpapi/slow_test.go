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

// pipes is a listener whose connections are in memory, so that their time can be that of a synctest bubble.
type pipes chan net.Conn

func (p pipes) Accept() (net.Conn, error) {
	c, ok := <-p
	if !ok {
		return nil, net.ErrClosed
	}
	return c, nil
}

func (p pipes) Close() error {
	close(p)
	return nil
}

func (p pipes) Addr() net.Addr { return &net.TCPAddr{} }

func TestSlowClientsAreCutOff(t *testing.T) {
	for _, c := range []struct {
		sent, answer string
		after        time.Duration
	}{
		{"GET /v1/kv/k HTTP/1.1\r\nHost: ", "", readHeaderTimeout},
		{"PUT /v1/kv/k HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf", "HTTP/1.1 400", readTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			server, port := NewServer(fixed{}, prometheus.NewRegistry()), make(pipes)
			served := make(chan error, 1)
			go func() { served <- server.Serve(port) }()
			client, accepted := net.Pipe()
			port <- accepted
			began := time.Now()
			_, err := io.WriteString(client, c.sent)
			require.NoError(t, err)
			answer, err := io.ReadAll(bufio.NewReader(client))
			require.NoError(t, err, "the connection ends")
			require.True(t, strings.HasPrefix(string(answer), c.answer), "%s", answer)
			require.InDelta(t, c.after, time.Since(began), float64(time.Second))
			require.NoError(t, server.Close())
			require.ErrorIs(t, <-served, http.ErrServerClosed)
		})
	}
}

// An answer that nobody takes is given up, and the connection with it.
func TestUnreadAnswersAreGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, port := NewServer(fixed{answer: found(false, someKey)}, prometheus.NewRegistry()), make(pipes)
		served := make(chan error, 1)
		go func() { served <- server.Serve(port) }()
		client, accepted := net.Pipe()
		ended := make(chan struct{})
		port <- &closing{Conn: accepted, closed: ended}
		began := time.Now()
		_, err := io.WriteString(client, "GET /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.NoError(t, err)
		<-ended
		require.InDelta(t, writeTimeout, time.Since(began), float64(time.Second))
		require.NoError(t, server.Close())
		require.ErrorIs(t, <-served, http.ErrServerClosed)
	})
}

// closing tells when a connection is closed.
type closing struct {
	net.Conn
	once   sync.Once
	closed chan struct{}
}

func (c *closing) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
