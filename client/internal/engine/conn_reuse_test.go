package engine_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestAttemptsKeepAnUnfinishedHandshake(t *testing.T) {
	for name, nodes := range map[string]int{"three endpoints": 3, "one endpoint": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, nodes)
				ports := &fake.BusyPorts{Dial: f.Dial, Delay: fake.SlowHandshake}
				require.NoError(t, put(within(t, time.Minute), f.open(WithDialOptions(ports.Dialer())), "k"))
				require.LessOrEqual(t, ports.Dials.Load(), int64(3))
				time.Sleep(20 * time.Second)
				require.EqualValues(t, 1, ports.Open.Load(), "only the session's connection stays open")
			})
		})
	}
}

func TestRegistrationRedirectsAndElectionsReuseConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		ports := &fake.BusyPorts{Dial: f.Dial}
		c := f.open(WithDialOptions(ports.Dialer()))
		require.NoError(t, put(testCtx(t), c, "k"))
		require.EqualValues(t, 1, ports.Dials.Load())

		f.SetLeader("nobody")
		require.Error(t, put(within(t, 5*time.Second), c, "k"))
		for _, leader := range []string{"n2", "n3", "n1"} {
			f.SetLeader(leader)
			require.NoError(t, put(testCtx(t), c, "k"))
		}
		require.EqualValues(t, 3, ports.Dials.Load())
	})
}

func TestConnectionsToALeaderlessLoadBalancerAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Reject(kvoncev1.Code_NOT_READY) })
		ports := &fake.BusyPorts{}
		ports.Dial = func(ctx context.Context, _ string) (net.Conn, error) {
			return f.Dial(ctx, f.Nodes[ports.Dials.Load()%3].Addr)
		}
		c := f.open(WithDialOptions(ports.Dialer()), WithPinnedEndpoints(tunnel))
		for range 60 {
			require.Error(t, put(within(t, time.Second), c, "k"))
			synctest.Wait()
			require.LessOrEqual(t, ports.Open.Load(), int64(4))
		}
		require.Less(t, ports.Dials.Load(), int64(25))
	})
}

func TestClientEscapesFrozenNodesBehindLoadBalancers(t *testing.T) {
	for name, endpoints := range map[string]int{"three endpoints": 3, "one endpoint": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, endpoints)
				ports := &fake.BusyPorts{Dial: f.Dial, Delay: func(n int64) time.Duration {
					if n <= 6 {
						return time.Hour
					}
					return 0
				}}
				require.NoError(t, put(within(t, time.Minute), f.open(WithDialOptions(ports.Dialer())), "k"))
			})
		})
	}
}

func TestIdleClientReconnectsOnlyForACallOrKeepalive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		ports := &fake.BusyPorts{Dial: f.Dial}
		c := f.open(WithDialOptions(ports.Dialer()), WithTTL(5*time.Minute))
		for range 2 {
			require.NoError(t, put(testCtx(t), c, "k"))
			ports.Dials.Store(0)
			f.Stop()
			time.Sleep(8 * time.Second)
			require.Zero(t, ports.Dials.Load())
			f.Nodes[0].Start()
		}
		time.Sleep(2 * time.Minute)
		require.Len(t, f.Requests(func(r *kvoncev1.Request) bool { return r.GetTouch() != nil }), 1)
	})
}

// Without a token, a certificate may identify the client, and only a new connection reads it again.
func TestRejectedCredentialsNeedANewConnectionOnlyWithoutAToken(t *testing.T) {
	for wantDials, options := range map[int64][]Option{1: {WithToken("token")}, 2: nil} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			ports := &fake.BusyPorts{Dial: f.Dial}
			c := f.open(append(options, WithDialOptions(ports.Dialer()))...)
			require.NoError(t, put(testCtx(t), c, "k"))
			var rejected atomic.Bool
			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action {
				if rejected.Swap(true) {
					return fake.Serve
				}
				return fake.Reject(kvoncev1.Code_UNAUTHENTICATED)
			})
			require.NoError(t, put(testCtx(t), c, "k"))
			require.Equal(t, wantDials, ports.Dials.Load())
		})
	}
}
