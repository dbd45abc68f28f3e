package cluster

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/wire/secure"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func newRemotes(raft, client dialer) *Remotes {
	return &Remotes{raft: newConnPool(raft), client: newConnPool(client), clusterID: func() []byte { return nil },
		handshake: newHandshake(&Config{}, datadir.Identity{})}
}

// remotesOf serves a peer, and returns Remotes that reach it under any node id.
func remotesOf(t *testing.T, peer kvoncev1.PeerServer) (*Remotes, *grpc.Server) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	kvoncev1.RegisterPeerServer(server, peer)
	go func() { _ = server.Serve(port) }()
	t.Cleanup(server.Stop)
	r := newRemotes(func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", port.Addr().String())
	}, nil)
	t.Cleanup(func() { require.NoError(t, r.Close()) })
	return r, server
}

// hangingServer is a leader that receives requests and never responds.
type hangingServer struct {
	kvoncev1.UnimplementedPeerServer
	calls    atomic.Int32
	received chan struct{}
}

func (m *hangingServer) CallFor(ctx context.Context, _ *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	m.calls.Add(1)
	m.received <- struct{}{}
	<-ctx.Done()
	return nil, ctx.Err()
}

// manualDeadline is a context whose deadline expires when its channel is closed.
type manualDeadline struct {
	context.Context
	passed chan struct{}
}

func (o manualDeadline) Done() <-chan struct{} { return o.passed }

func (o manualDeadline) Err() error {
	select {
	case <-o.passed:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

// G4: a forwarded request that gets no response has an unknown outcome and is not resent. A request
// that was never sent has the outcome "refused".
func TestG4RequestIsForwardedAtMostOnce(t *testing.T) {
	t.Parallel()
	leader := &hangingServer{received: make(chan struct{}, 2)}
	r, server := remotesOf(t, leader)
	send := func(ctx context.Context) error {
		_, err := r.CallFor(ctx, "n2", &kvoncev1.CallForRequest{Request: memcluster.Put("k", "v")})
		require.Error(t, err)
		return err
	}

	late := manualDeadline{t.Context(), make(chan struct{})}
	go func() { <-leader.received; close(late.passed) }()
	require.ErrorIs(t, send(late), replica.ErrTimeout, "unknown")

	go func() { <-leader.received; server.Stop() }()
	require.NotErrorIs(t, send(t.Context()), replica.ErrNotReady, "the outcome is unknown, not refused")
	require.EqualValues(t, 2, leader.calls.Load(), "each was sent once")

	conn, err := r.raft.get("n2")
	require.NoError(t, err)
	require.True(t, conn.WaitForStateChange(t.Context(), connectivity.Ready))
	require.ErrorIs(t, send(t.Context()), replica.ErrNotReady, "refused: the server is down")
}

// rejectingPeer is a node that does not recognize the caller's cluster id.
type rejectingPeer struct {
	kvoncev1.UnimplementedPeerServer
}

func (rejectingPeer) CallFor(context.Context, *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	return nil, status.Error(codes.FailedPrecondition, "")
}

// G4: if a peer rejects a forwarded request before processing it, the outcome is "refused", not
// "unknown".
func TestG4OutcomeIsRefusedWhenPeerRejectsForwardedRequest(t *testing.T) {
	r, _ := remotesOf(t, rejectingPeer{})
	_, err := r.CallFor(t.Context(), "n2", &kvoncev1.CallForRequest{})
	require.ErrorIs(t, err, replica.ErrNotReady)
}

// If the leader's advertised address is unreachable, the error includes that address.
func TestErrorIncludesUnreachableAdvertisedAddress(t *testing.T) {
	t.Parallel()
	closed := freeport.Address(freeport.Block(t) + 1)
	c := newConnPool((&Config{DialMap: func(string) string { return closed }, Keys: &secure.Keys{}}).dialClientPort)
	_, err := c.ready(t.Context(), "kv1.example.org:4101")
	require.ErrorIs(t, err, replica.ErrNotReady)
	require.ErrorContains(t, err, "no connection to the leader (kv1.example.org:4101); check that its advertised address is reachable")
	require.NoError(t, c.Close())
}

func TestLeaderChangeCancelsWaitForConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const election = connectTimeout / 10
		c := newConnPool(func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed })
		c.untilNextLeader = func(ctx context.Context) (context.Context, context.CancelFunc) {
			return context.WithTimeout(ctx, election)
		}
		begin := time.Now()
		_, err := c.ready(t.Context(), "n1")
		require.Equal(t, election, time.Since(begin))
		require.ErrorIs(t, err, replica.ErrNotReady)
		require.ErrorContains(t, err, "the leader changed")
		require.NoError(t, c.Close())
	})
}

// foreignNode reports the status of a caught-up node in another cluster.
type foreignNode struct {
	kvoncev1.UnimplementedClusterServer
}

func (foreignNode) Status(context.Context, *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error) {
	return &kvoncev1.StatusResponse{Incarnation: []byte("another  cluster"), AppliedIndex: 1 << 40}, nil
}

// Otherwise a member that has not caught up could be promoted.
func TestStatusAtAnAdvertisedAddressMustComeFromThisCluster(t *testing.T) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	kvoncev1.RegisterClusterServer(server, foreignNode{})
	go func() { _ = server.Serve(port) }()
	defer server.Stop()
	r := newRemotes(nil, (&Config{DialMap: func(a string) string { return a }, Keys: &secure.Keys{}}).dialClientPort)
	defer func() { require.NoError(t, r.Close()) }()
	r.clusterID = func() []byte { return []byte("this one cluster") }
	_, err = r.Status(t.Context(), port.Addr().String())
	require.ErrorContains(t, err, "another cluster")

	r.clusterID = func() []byte { return make([]byte, len(datadir.ID{})) } // a restarted node has applied nothing
	_, err = r.Status(t.Context(), port.Addr().String())
	require.ErrorContains(t, err, "another cluster")
	r.handshake = newHandshake(&Config{}, datadir.Identity{Cluster: datadir.ID([]byte("another  cluster"))})
	_, err = r.Status(t.Context(), port.Addr().String())
	require.NoError(t, err, "the data directory belongs to that cluster")
}
