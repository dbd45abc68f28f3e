package objectstore_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/testkit/s3server"
)

const mockEndpoint = "http://127.0.0.1:1"

// TestMain hides the developer's AWS settings from the libraries, and disables the lookup of
// instance metadata.
func TestMain(m *testing.M) {
	for _, setting := range s3server.Env(mockEndpoint) {
		name, value, _ := strings.Cut(setting, "=")
		if err := os.Setenv(name, value); err != nil {
			panic(err)
		}
	}
	m.Run()
}

// mock is an HTTP server on in-memory connections, so that it works under testing/synctest.
type mock struct {
	objectstore.Store
	conns chan net.Conn

	mu       sync.Mutex
	requests []*http.Request
}

// newMock returns a store that sends every request to handle, with the request's number from 1.
func newMock(t *testing.T, handle func(w http.ResponseWriter, r *http.Request, n int), env ...string) *mock {
	for _, setting := range env {
		name, value, _ := strings.Cut(setting, "=")
		t.Setenv(name, value) // for the AWS SDK
	}
	s, err := objectstore.OpenWithEnv("s3://bucket/p", s3server.Getenv(append(s3server.Env(mockEndpoint), env...)))
	require.NoError(t, err)
	m := &mock{Store: s, conns: make(chan net.Conn, 100)}
	objectstore.SetTransport(s, &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		m.conns <- server
		return client, nil
	}})
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		content, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(strings.NewReader(string(content)))
		m.mu.Lock()
		m.requests = append(m.requests, r)
		n := len(m.requests)
		m.mu.Unlock()
		w.Header().Set("ETag", `"tag"`)
		w.Header().Set("Last-Modified", "Sat, 01 Jan 2000 00:00:00 GMT")
		handle(w, r, n)
	})}
	go func() { _ = server.Serve(pipeListener{m.conns, t.Context().Done()}) }()
	t.Cleanup(func() { _ = server.Close() })
	return m
}

func (m *mock) received() []*http.Request {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.requests)
}

type pipeListener struct {
	conns <-chan net.Conn
	done  <-chan struct{}
}

func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (pipeListener) Close() error   { return nil }
func (pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func writeError(w http.ResponseWriter, status int, code, message string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
}
