package client

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withLag makes a client measure the given wait for a CPU.
func withLag(lag time.Duration) Option {
	return WithYield(func() { time.Sleep(lag) })
}

// slowDial returns a dialer that takes the given time for each connection.
func slowDial(f *fakeCluster, delay time.Duration) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		select {
		case <-time.After(delay):
			return f.dial(ctx, addr)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func TestLaggingClientDialsOnlyTheNodesThatItNeeds(t *testing.T) {
	for leader, wantDials := range map[string]int64{"n1": 1, "n3": 2} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			f.setLeader(leader)
			f.nodes[0].offersForwarding = true
			ports := &busyPorts{dial: slowDial(f, 3*time.Second)}
			c := f.open(WithDialOptions(ports.dialer()), withLag(time.Second))
			driverOf(c).MarkConnected() // A new client would stay with the follower.
			require.NoError(t, put(within(t, time.Minute), c, "k"))
			require.Equal(t, wantDials, ports.dials.Load())
			require.Equal(t, leader, connectedNode(c))
		})
	}
}

func TestLaggingClientWaitsLongerForAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action { return action{apply: r.GetRegister() != nil} })
		c := f.open(withLag(time.Second), WithEagerRegistration())
		go func() { _ = put(t.Context(), c, "k") }()
		time.Sleep(time.Second)
		stream := currentStream(c)
		time.Sleep(3 * time.Second)
		require.Equal(t, stream, currentStream(c))
		time.Sleep(10 * time.Second)
		require.NotEqual(t, stream, currentStream(c), "lag must not keep a client on a dead node")
	})
}

func TestDeadFirstEndpointDelaysEachNewClientOnlyByTheStagger(t *testing.T) {
	for _, lag := range []time.Duration{0, 100 * time.Millisecond} {
		for _, dropsPackets := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeCluster(t, 3)
				f.setLeader("n2")
				f.nodes[0].silent = true
				dialer := WithDialOptions(grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
					if dropsPackets && addr == f.nodes[0].addr {
						return slowDial(f, time.Hour)(ctx, addr)
					}
					return f.dial(ctx, addr)
				}))
				began := time.Now()
				putFromEach(t, 20, func() *Client { return f.open(dialer, withLag(lag)) })
				require.LessOrEqual(t, time.Since(began), StaggerDelay+(TurnsPerHandshake+2)*lag)
			})
		}
	}
}

func TestOnePauseBarelyExtendsTheWaitForADeadNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause = 2 * time.Second
		f := newFakeCluster(t, 3)
		f.setLeader("n2")
		f.nodes[0].silent = true
		resumes := time.Now().Add(pause)
		c := f.open(WithYield(func() { time.Sleep(time.Until(resumes)) }))
		require.NoError(t, put(within(t, pause+time.Second), c, "k"))
	})
}
