package engine_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withLag makes a client measure the given wait for a CPU.
func withLag(lag time.Duration) Option {
	return engine.WithYield(func() { time.Sleep(lag) })
}

// slowDial returns a dialer that takes the given time for each connection.
func slowDial(f *fakeCluster, delay time.Duration) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		select {
		case <-time.After(delay):
			return f.Dial(ctx, addr)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func TestLaggingClientDialsOnlyTheNodesThatItNeeds(t *testing.T) {
	for leader, wantDials := range map[string]int64{"n1": 1, "n3": 2} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			f.SetLeader(leader)
			f.Nodes[0].OffersForwarding = true
			ports := &fake.BusyPorts{Dial: slowDial(f, 3*time.Second)}
			c := f.open(WithDialOptions(ports.Dialer()), withLag(time.Second))
			testclient.DriverOf(c).MarkConnected() // A new client would stay with the follower.
			require.NoError(t, put(within(t, time.Minute), c, "k"))
			require.Equal(t, wantDials, ports.Dials.Load())
			require.Equal(t, leader, connectedNode(c))
		})
	}
}

func TestLaggingClientWaitsLongerForAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action { return fake.Action{Apply: r.GetRegister() != nil} })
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
				f.SetLeader("n2")
				f.Nodes[0].Silent = true
				dialer := WithDialOptions(grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
					if dropsPackets && addr == f.Nodes[0].Addr {
						return slowDial(f, time.Hour)(ctx, addr)
					}
					return f.Dial(ctx, addr)
				}))
				began := time.Now()
				testclient.PutFromEach(t, 20, func() *Client { return f.open(dialer, withLag(lag)) })
				require.LessOrEqual(t, time.Since(began), engine.StaggerDelay+(engine.TurnsPerHandshake+2)*lag)
			})
		}
	}
}

func TestOnePauseBarelyExtendsTheWaitForADeadNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause = 2 * time.Second
		f := newFakeCluster(t, 3)
		f.SetLeader("n2")
		f.Nodes[0].Silent = true
		resumes := time.Now().Add(pause)
		c := f.open(engine.WithYield(func() { time.Sleep(time.Until(resumes)) }))
		require.NoError(t, put(within(t, pause+time.Second), c, "k"))
	})
}
