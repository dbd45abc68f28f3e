package engine_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func dialer(f *fakeCluster) grpc.DialOption { return grpc.WithContextDialer(f.Dial) }

// countingDialer counts the connections to a fake cluster.
type countingDialer struct {
	f     *fakeCluster
	dials atomic.Int64
}

func (d *countingDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	d.dials.Add(1)
	return d.f.Dial(ctx, addr)
}

// The client follows leader hints, even to an address that was not configured.
func TestClientFollowsLeaderHints(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.SetLeader("n3")
	c := f.open(WithEndpoints(f.Nodes[0].Addr))
	r, err := c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.Equal(t, "n3", r.Node)

	f.SetLeader("n2") // the old leader refuses the write and names the new one
	r, err = c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.Equal(t, "n2", r.Node)

	f.Nodes[0].Stop() // the only configured endpoint
	f.Nodes[1].Stop()
	f.SetLeader("n3")
	r, err = c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.Equal(t, "n3", r.Node, "addresses from hints are remembered")
}

// Without leader hints, the client tries the endpoints in turn.
func TestClientTriesEndpointsInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.SetLeader("nobody")
		f.SetScript(func(n *fake.Node, _ *kvoncev1.Request) fake.Action {
			if n.ID == "n3" {
				return fake.Serve
			}
			return fake.Reject(kvoncev1.Code_NOT_READY)
		})
		r, err := f.open(engine.WithLeaderless(10*time.Millisecond)).Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Equal(t, "n3", r.Node)
	})
}

// The client still finds the leader if a hint names an address that it cannot reach.
func TestClientIgnoresUnreachableLeaderHint(t *testing.T) {
	f := newFakeCluster(t, 2)
	f.SetScript(func(n *fake.Node, _ *kvoncev1.Request) fake.Action {
		if n.ID == "n2" {
			return fake.Serve
		}
		a := fake.Reject(kvoncev1.Code_NOT_LEADER)
		a.Response.Leader = &kvoncev1.Leader{NodeId: "n2", ClientAddress: "127.0.0.1:1"}
		return a
	})
	f.SetLeader("n2 by another name")
	r, err := f.open().Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.Equal(t, "n2", r.Node)
}

// A client with pinned endpoints never connects to any other address.
func TestPinnedClientIgnoresLeaderHints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.SetLeader("n2")
		c := f.open(WithPinnedEndpoints(f.Nodes[0].Addr))
		err := put(within(t, 100*time.Millisecond), c, "k")
		require.ErrorIs(t, err, ErrUnavailable)
		require.Equal(t, NotApplied, OutcomeOf(err), err)
		for _, s := range f.Requests(func(*kvoncev1.Request) bool { return true }) {
			require.Equal(t, "n1", s.Node)
		}
		f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Serve })
		_, err = c.Get(testCtx(t), "k", Serializable())
		require.ErrorIs(t, err, ErrNotFound)
	})
}

// A node that accepts the connection but never responds does not stop the client from trying the
// next endpoint.
func TestClientSkipsUnresponsiveEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.Nodes[0].Silent = true
		f.SetLeader("n2")
		began := time.Now()
		r, err := f.open().Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Equal(t, "n2", r.Node)
		require.Less(t, time.Since(began), engine.WelcomeTimeout)
	})
}

// If a hint names an unresponsive leader, the client falls back to the node that gave the hint.
func TestClientFallsBackWhenHintedLeaderIsUnresponsive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.Nodes[0].Silent = true
		f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Serve })
		r, err := f.open(engine.WithWelcome(50*time.Millisecond), WithEndpoints(f.Nodes[1].Addr)).Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Equal(t, "n2", r.Node)
	})
}

// Nodes that redirect the client to each other do not cause a busy loop.
func TestCircularLeaderHintsCauseNoBusyLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.SetLeader("nobody")
		f.SetScript(func(n *fake.Node, _ *kvoncev1.Request) fake.Action {
			other := f.Nodes[0]
			if n == other {
				other = f.Nodes[1]
			}
			a := fake.Reject(kvoncev1.Code_NOT_LEADER)
			a.Response.Leader = &kvoncev1.Leader{NodeId: other.ID, ClientAddress: other.Addr}
			return a
		})
		d := &countingDialer{f: f}
		c := f.open(WithDialOptions(grpc.WithContextDialer(d.dial)))
		err := put(within(t, 500*time.Millisecond), c, "k")
		require.Equal(t, NotApplied, OutcomeOf(err), err)
		require.Less(t, d.dials.Load(), int64(15))
		require.Less(t, len(f.Requests(isRegister)), 15)
	})
}

// The client reconnects with backoff while the cluster is down, and succeeds once it is back.
func TestReconnectBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		for _, n := range f.Nodes {
			n.Stop()
		}
		d := &countingDialer{f: f}
		c := f.open(WithDialOptions(grpc.WithContextDialer(d.dial)))
		err := put(within(t, 600*time.Millisecond), c, "k")
		require.ErrorIs(t, err, ErrUnavailable)
		require.Less(t, d.dials.Load(), int64(20))
		f.Nodes[1].Start()
		f.SetLeader("n2")
		require.NoError(t, put(testCtx(t), c, "k"))
	})
}

// After switching nodes, the client waits for the remaining responses on the old stream. If one of
// them is a refusal, the client knows that the request had no effect.
func TestOldStreamIsDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		release := make(chan struct{})
		f.SetScript(func(n *fake.Node, r *kvoncev1.Request) fake.Action {
			if n.ID == "n2" || isRegister(r) {
				return fake.Serve
			}
			a := f.NotLeader()
			if string(r.GetWrite().GetCommand().GetPut().GetKey()) == "slow" {
				a.Until = release
			}
			return a
		})
		c := f.open(WithEndpoints(f.Nodes[0].Addr), WithEagerRegistration())
		slow := make(chan error, 1)
		ctx, cancel := context.WithCancel(t.Context())
		go func() { slow <- put(ctx, c, "slow") }()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsWrite)) == 1 }, testTimeout, time.Millisecond)
		f.SetLeader("n2")
		require.NoError(t, put(testCtx(t), c, "quick"), "this write makes the client switch nodes")
		close(release)
		require.NoError(t, <-slow)
		cancel()
		require.Equal(t, "n2", f.Requests(fake.IsWrite)[len(f.Requests(fake.IsWrite))-1].Node)
	})
}
