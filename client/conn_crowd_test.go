package client

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// putFromEach opens clients, and returns them once each has written. They all start together.
func putFromEach(t *testing.T, count int, open func() *Client) (clients []*Client) {
	var writers sync.WaitGroup
	for range count {
		c := open()
		clients = append(clients, c)
		writers.Go(func() { assert.NoError(t, put(within(t, time.Minute), c, "k")) })
	}
	writers.Wait()
	return clients
}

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
		clients := putFromEach(t, fleet, func() *Client { return n.open(WithEndpoints(addrs...), dialer) })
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
		ports := &busyPorts{dial: n.dial, delay: func(int64) time.Duration { return time.Second }}
		c := n.open(WithEndpoints(routeAll(cluster, n)...), WithDialOptions(ports.dialer()))
		_, err := c.Increment(testCtx(t), "n", 1)
		require.NoError(t, err)
		require.NotEqual(t, leader.ID, connectedNode(c))

		cluster.Crash(leader)
		_, err = c.Increment(within(t, 10*time.Second), "n", 1)
		require.NoError(t, err)
		require.Equal(t, "2", memcluster.Value(t, cluster.Leader(), "n"))
	})
}

// slowFirstHandshakes makes a new client meet a crowd at each of three nodes.
func slowFirstHandshakes(n int64) time.Duration {
	if n <= 3 {
		return CrowdedHandshake
	}
	return 0
}

func TestClientInACrowdPostponesItsStandbys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		ports := &busyPorts{dial: f.dial, delay: slowFirstHandshakes}
		c := asIfEncrypted(f.open(WithDialOptions(ports.dialer())))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(25 * time.Second)
		require.EqualValues(t, 1, ports.open.Load())

		time.Sleep(45 * time.Second)
		require.EqualValues(t, 3, ports.open.Load())
	})
}

func TestClientInACrowdWaitsOutAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		ports := &busyPorts{dial: f.dial, delay: slowFirstHandshakes}
		c := f.open(WithDialOptions(ports.dialer()))
		require.NoError(t, put(testCtx(t), c, "k"))
		dials, writes := ports.dials.Load(), len(f.requests(isWrite))

		f.setLeader("")
		time.AfterFunc(3*time.Second, func() { f.setLeader("n1") })
		require.NoError(t, put(within(t, 6*time.Second), c, "k"))
		require.Equal(t, dials, ports.dials.Load())
		require.Less(t, len(f.requests(isWrite))-writes, 8)
	})
}

func TestClientInACrowdLeavesANodeThatStaysWithoutALeader(t *testing.T) {
	for name, test := range map[string]struct {
		options []PutOption
		limit   time.Duration
	}{
		"after its patience":        {nil, CrowdPatience + 3*time.Second},
		"at once, if it owns a key": {[]PutOption{Ephemeral()}, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			ports := &busyPorts{dial: f.dial, delay: slowFirstHandshakes}
			c := f.open(WithDialOptions(ports.dialer()))
			_, err := c.Put(testCtx(t), "k", nil, test.options...)
			require.NoError(t, err)

			f.setLeader("n2")
			f.setScript(func(n *fakeNode, _ *kvoncev1.Request) action {
				if n == f.nodes[0] {
					return refuse(kvoncev1.Code_NOT_READY)
				}
				return serve
			})
			require.NoError(t, put(within(t, test.limit), c, "k"), name)
		})
	}
}
