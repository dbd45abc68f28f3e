package client

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func dialer(f *fakeCluster) grpc.DialOption { return grpc.WithContextDialer(f.dial) }

// countingDialer counts the connections to a fake cluster.
type countingDialer struct {
	f     *fakeCluster
	dials atomic.Int64
}

func (d *countingDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	d.dials.Add(1)
	return d.f.dial(ctx, addr)
}

// The client follows leader hints, even to an address that was not configured.
func TestClientFollowsLeaderHints(t *testing.T) {
	f := newFakeCluster(t, 3)
	f.setLeader("n3")
	c := f.open(WithEndpoints(f.nodes[0].addr))
	r, err := c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.Equal(t, "n3", r.Node)

	f.setLeader("n2") // the old leader refuses the write and names the new one
	r, err = c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.Equal(t, "n2", r.Node)

	f.nodes[0].stop() // the only configured endpoint
	f.nodes[1].stop()
	f.setLeader("n3")
	r, err = c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.Equal(t, "n3", r.Node, "addresses from hints are remembered")
}

// Without leader hints, the client tries the endpoints in turn.
func TestClientTriesEndpointsInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.setLeader("nobody")
		f.setScript(func(n *fakeNode, _ *kvoncev1.Request) action {
			if n.id == "n3" {
				return serve
			}
			return refuse(kvoncev1.Code_NOT_READY)
		})
		r, err := f.open(WithLeaderless(10*time.Millisecond)).Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Equal(t, "n3", r.Node)
	})
}

// The client still finds the leader if a hint names an address that it cannot reach.
func TestClientIgnoresUnreachableLeaderHint(t *testing.T) {
	f := newFakeCluster(t, 2)
	f.setScript(func(n *fakeNode, _ *kvoncev1.Request) action {
		if n.id == "n2" {
			return serve
		}
		a := refuse(kvoncev1.Code_NOT_LEADER)
		a.response.Leader = &kvoncev1.Leader{NodeId: "n2", ClientAddress: "127.0.0.1:1"}
		return a
	})
	f.setLeader("n2 by another name")
	r, err := f.open().Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	require.Equal(t, "n2", r.Node)
}

// A client with pinned endpoints never connects to any other address.
func TestPinnedClientIgnoresLeaderHints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.setLeader("n2")
		c := f.open(WithPinnedEndpoints(f.nodes[0].addr))
		err := put(within(t, 100*time.Millisecond), c, "k")
		require.ErrorIs(t, err, ErrUnavailable)
		require.Equal(t, NotApplied, OutcomeOf(err), err)
		for _, s := range f.requests(func(*kvoncev1.Request) bool { return true }) {
			require.Equal(t, "n1", s.node)
		}
		f.setScript(func(*fakeNode, *kvoncev1.Request) action { return serve })
		_, err = c.Get(testCtx(t), "k", Serializable())
		require.ErrorIs(t, err, ErrNotFound)
	})
}

// A node that accepts the connection but never responds does not stop the client from trying the
// next endpoint.
func TestClientSkipsUnresponsiveEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.nodes[0].silent = true
		f.setLeader("n2")
		began := time.Now()
		r, err := f.open().Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Equal(t, "n2", r.Node)
		require.Less(t, time.Since(began), WelcomeTimeout)
	})
}

// If a hint names an unresponsive leader, the client falls back to the node that gave the hint.
func TestClientFallsBackWhenHintedLeaderIsUnresponsive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.nodes[0].silent = true
		f.setScript(func(*fakeNode, *kvoncev1.Request) action { return serve })
		r, err := f.open(WithWelcome(50*time.Millisecond), WithEndpoints(f.nodes[1].addr)).Put(testCtx(t), "k", nil)
		require.NoError(t, err)
		require.Equal(t, "n2", r.Node)
	})
}

// Nodes that redirect the client to each other do not cause a busy loop.
func TestCircularLeaderHintsCauseNoBusyLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.setLeader("nobody")
		f.setScript(func(n *fakeNode, _ *kvoncev1.Request) action {
			other := f.nodes[0]
			if n == other {
				other = f.nodes[1]
			}
			a := refuse(kvoncev1.Code_NOT_LEADER)
			a.response.Leader = &kvoncev1.Leader{NodeId: other.id, ClientAddress: other.addr}
			return a
		})
		d := &countingDialer{f: f}
		c := f.open(WithDialOptions(grpc.WithContextDialer(d.dial)))
		err := put(within(t, 500*time.Millisecond), c, "k")
		require.Equal(t, NotApplied, OutcomeOf(err), err)
		require.Less(t, d.dials.Load(), int64(15))
		require.Less(t, len(f.requests(isRegister)), 15)
	})
}

// The client reconnects with backoff while the cluster is down, and succeeds once it is back.
func TestReconnectBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		for _, n := range f.nodes {
			n.stop()
		}
		d := &countingDialer{f: f}
		c := f.open(WithDialOptions(grpc.WithContextDialer(d.dial)))
		err := put(within(t, 600*time.Millisecond), c, "k")
		require.ErrorIs(t, err, ErrUnavailable)
		require.Less(t, d.dials.Load(), int64(20))
		f.nodes[1].start()
		f.setLeader("n2")
		require.NoError(t, put(testCtx(t), c, "k"))
	})
}

// After switching nodes, the client waits for the remaining responses on the old stream. If one of
// them is a refusal, the client knows that the request had no effect.
func TestOldStreamIsDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		release := make(chan struct{})
		f.setScript(func(n *fakeNode, r *kvoncev1.Request) action {
			if n.id == "n2" || isRegister(r) {
				return serve
			}
			a := f.notLeader()
			if string(r.GetWrite().GetCommand().GetPut().GetKey()) == "slow" {
				a.until = release
			}
			return a
		})
		c := f.open(WithEndpoints(f.nodes[0].addr), WithEagerRegistration())
		slow := make(chan error, 1)
		ctx, cancel := context.WithCancel(t.Context())
		go func() { slow <- put(ctx, c, "slow") }()
		require.Eventually(t, func() bool { return len(f.requests(isWrite)) == 1 }, testTimeout, time.Millisecond)
		f.setLeader("n2")
		require.NoError(t, put(testCtx(t), c, "quick"), "this write makes the client switch nodes")
		close(release)
		require.NoError(t, <-slow)
		cancel()
		require.Equal(t, "n2", f.requests(isWrite)[len(f.requests(isWrite))-1].node)
	})
}

func TestEndpointsAreOrderedByHintAndLastFailure(t *testing.T) {
	now := time.Unix(100, 0)
	e := newEndpoints([]string{"a", "b", "c", "a"}, false)
	require.Equal(t, []string{"a", "b", "c"}, e.round(now))
	require.True(t, e.suggest("d", []byte("cluster")))
	require.Equal(t, []string{"d", "a", "b", "c"}, e.round(now))
	require.Equal(t, []string{"a", "b", "c", "d"}, e.round(now), "a hint applies to one round only")
	e.markFailed("a", now)
	e.markUnusable("b", now.Add(time.Second))
	require.Equal(t, []string{"c", "a", "b", "d"}, e.round(now), "an unproven address comes last")
	e.records["d"] = addressRecord{cluster: []byte("cluster")}
	require.Equal(t, []string{"c", "d", "a", "b"}, e.round(now), "recently unusable addresses come last")
	require.True(t, e.suggest("a", []byte("cluster")))
	require.Equal(t, []string{"c", "d", "a", "b"}, e.round(now.Add(hintCooldown/2)), "a hint for an address that just failed is ignored")
	require.True(t, e.suggest("b", []byte("cluster")))
	require.Equal(t, []string{"b", "c", "d", "a"}, e.round(now.Add(time.Second)))
	for i := range 40 {
		e.suggest(string(rune('A'+i)), []byte("cluster"))
	}
	require.Len(t, e.learned, maxLearned)
	require.False(t, newEndpoints([]string{"a"}, true).suggest("b", []byte("cluster")))
}

func TestWatchesShareTheSessionsOrderButNotItsHint(t *testing.T) {
	now := time.Unix(100, 0)
	e := newEndpoints([]string{"a", "b", "c"}, false)
	e.markUnusable("a", now)
	e.suggest("b", []byte("cluster"))
	e.update("b", func(r *addressRecord) { r.watchFailed = now })
	require.Equal(t, []string{"c", "a", "b"}, e.watchRound("", now))
	require.Equal(t, []string{"b", "c", "a"}, e.watchRound("", now.Add(watchCooldown)))
	e.markUnusable("b", now)
	require.Equal(t, []string{"b", "c", "a"}, e.round(now))
}
