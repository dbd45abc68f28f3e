package transport

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Peer service connections have their own listener and, unlike Raft connections, no read timeout.
func TestPeerCallsUseSeparateListenerWithoutReadTimeout(t *testing.T) {
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "b"}, StreamOptions{ReadTimeout: time.Nanosecond})
	b.Open()
	dialled, err := a.DialCalls(t.Context(), b.port)
	require.NoError(t, err)
	accepted, err := b.Calls().Accept()
	require.NoError(t, err)
	echo(t, dialled, accepted)
	require.Equal(t, b.port, a.node.knows("b"))

	_, err = a.dial(b)
	require.NoError(t, err)
	accepted, err = b.Accept()
	require.NoError(t, err)
	_, err = accepted.Read(make([]byte, 1))
	var timeout net.Error
	require.ErrorAs(t, err, &timeout, "Raft connections have a read timeout")
}

// blockingPeer is a Peer service whose Clock calls block until they are cancelled.
type blockingPeer struct {
	kvoncev1.UnimplementedPeerServer
	started, ended chan struct{}
}

func (c *blockingPeer) Clock(ctx context.Context, _ *kvoncev1.ClockRequest) (*kvoncev1.ClockResponse, error) {
	c.started <- struct{}{}
	<-ctx.Done()
	close(c.ended)
	return nil, ctx.Err()
}

// Closing the stream layer aborts calls in flight. It also closes connections that have not started
// gRPC's handshake, which would otherwise delay stopping the gRPC server.
func TestCloseAbortsPeerCalls(t *testing.T) {
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "b"}, StreamOptions{})
	b.Open()
	service := &blockingPeer{started: make(chan struct{}), ended: make(chan struct{})}
	server, served := NewPeerServer(service), make(chan error, 1)
	go func() { served <- server.Serve(b.Calls()) }()
	silent, err := a.DialCalls(t.Context(), b.port)
	require.NoError(t, err)
	conn, err := grpc.NewClient("passthrough:///"+b.port, grpc.WithContextDialer(a.DialCalls), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close()) }()
	result := make(chan error, 1)
	go func() {
		_, err := kvoncev1.NewPeerClient(conn).Clock(context.Background(), &kvoncev1.ClockRequest{})
		result <- err
	}()
	<-service.started

	began := time.Now()
	require.NoError(t, b.Close())
	require.ErrorIs(t, <-served, net.ErrClosed)
	require.Error(t, <-result)
	_, err = io.Copy(io.Discard, silent)
	require.NoError(t, err, "the other end closed it")
	server.Stop()
	<-service.ended
	require.Less(t, time.Since(began), connectionTimeout)
}

// When a gRPC server stops, it closes its listener and waits for Accept to return. Closing that
// listener must not affect Raft connections.
func TestClosingPeerServiceListenerKeepsRaftRunning(t *testing.T) {
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "b"}, StreamOptions{})
	b.Open()
	ended := make(chan error, 1)
	go func() { _, err := b.Calls().Accept(); ended <- err }()
	require.NoError(t, b.Calls().Close())
	require.ErrorIs(t, <-ended, net.ErrClosed)
	_, err := a.dial(b)
	require.NoError(t, err)
	_, err = b.Accept()
	require.NoError(t, err, "Raft connections are still accepted")
}
