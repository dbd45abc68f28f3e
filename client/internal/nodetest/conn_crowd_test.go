package nodetest

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

// handshakeQueues makes each node compute one handshake at a time. As on a real node, a connection
// that closes while it waits costs nothing.
type handshakeQueues struct {
	network  *clientNetwork
	cost     time.Duration
	turns    map[string]chan struct{}
	computed atomic.Int64
}

func (q *handshakeQueues) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := q.network.dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	gated := &gatedConn{Conn: conn, ready: make(chan struct{}), closed: make(chan struct{})}
	go func() {
		defer close(gated.ready)
		time.Sleep(rand.N(10 * time.Millisecond)) // Each node sees the clients in another order.
		select {
		case q.turns[addr] <- struct{}{}:
			q.computed.Add(1)
			time.Sleep(q.cost)
			<-q.turns[addr]
		case <-gated.closed:
		}
	}()
	return gated, nil
}

// gatedConn receives nothing until it is ready.
type gatedConn struct {
	net.Conn
	ready, closed chan struct{}
	closing       sync.Once
}

func (c *gatedConn) Read(b []byte) (int, error) {
	<-c.ready
	return c.Conn.Read(b)
}

func (c *gatedConn) Close() error {
	c.closing.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// routeAll makes every node reachable, and returns their addresses with the leader's last.
func routeAll(cluster *memcluster.Cluster, n *clientNetwork) (addrs []string) {
	leader := cluster.Leader()
	for _, node := range append(cluster.Others(leader), leader) {
		n.route(advertised(node), node)
		addrs = append(addrs, advertised(node))
	}
	return addrs
}

func TestNodesShareTheHandshakesOfAFleetThatStarts(t *testing.T) {
	const fleet, cost = 30, 500 * time.Millisecond
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		queues := &handshakeQueues{network: n, cost: cost, turns: map[string]chan struct{}{}}
		addrs := routeAll(cluster, n)
		for _, addr := range addrs {
			queues.turns[addr] = make(chan struct{}, 1)
		}
		began := time.Now()
		dialer := WithDialOptions(grpc.WithContextDialer(queues.dial))
		clients := testclient.PutFromEach(t, fleet, func() *Client { return n.open(WithEndpoints(addrs...), dialer) })
		require.Less(t, time.Since(began), fleet*cost*2/3, "one node alone would need fleet*cost")
		require.Less(t, queues.computed.Load(), int64(2*fleet))

		time.Sleep(70 * time.Second)
		for _, c := range clients {
			require.Equal(t, cluster.Leader().ID, connectedNode(c))
		}
	})
}

func TestClientThatStaysWithAFollowerSurvivesAFailover(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		leader := cluster.Leader()
		ports := &fake.BusyPorts{Dial: n.dial, Delay: func(int64) time.Duration { return time.Second }}
		c := n.open(WithEndpoints(routeAll(cluster, n)...), WithDialOptions(ports.Dialer()))
		_, err := c.Increment(testCtx(t), "n", 1)
		require.NoError(t, err)
		require.NotEqual(t, leader.ID, connectedNode(c))

		cluster.Crash(leader)
		_, err = c.Increment(within(t, 10*time.Second), "n", 1)
		require.NoError(t, err)
		require.Equal(t, "2", memcluster.Value(t, cluster.Leader(), "n"))
	})
}
