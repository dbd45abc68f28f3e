package nodetest

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
)

// clientNetwork decides which in-memory node a client reaches at each address.
type clientNetwork struct {
	t   *testing.T
	log lockedbuffer.Buffer
	// distant is an address that takes longer to connect to than the others.
	distant string

	mu        sync.Mutex
	routes    map[string]*memcluster.Node // an address that maps to nil drops all packets
	listeners map[*memcluster.Node]*bufconn.Listener
	servers   map[*memcluster.Node]*transport.Server
	conns     []net.Conn
	clients   []*Client
}

// withNetwork runs a test against three real nodes on virtual time. No address reaches them yet.
func withNetwork(t *testing.T, test func(*testing.T, *memcluster.Cluster, *clientNetwork)) {
	memcluster.Run(t, 3, nil, func(t *testing.T, c *memcluster.Cluster) {
		c.Leader()
		c.WaitRecords()
		n := &clientNetwork{t: t, routes: map[string]*memcluster.Node{},
			listeners: map[*memcluster.Node]*bufconn.Listener{}, servers: map[*memcluster.Node]*transport.Server{}}
		defer n.close()
		test(t, c, n)
	})
}

func advertised(m *memcluster.Node) string { return m.ID + ":client" }

// route makes new connections to an address reach a node.
func (n *clientNetwork) route(addr string, m *memcluster.Node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.routes[addr] = m; m == nil || n.servers[m] != nil {
		return
	}
	server := transport.NewServer(m.Service, transport.ServerOptions{Logger: slog.New(slog.DiscardHandler)})
	listener := bufconn.Listen(1 << 20)
	n.servers[m], n.listeners[m] = server, listener
	go func() { _ = server.Serve(listener) }()
}

func (n *clientNetwork) dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr == n.distant {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	n.mu.Lock()
	m, routed := n.routes[addr]
	listener := n.listeners[m]
	n.mu.Unlock()
	switch {
	case !routed:
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: net.ErrClosed}
	case m == nil:
		<-ctx.Done()
		return nil, ctx.Err()
	}
	conn, err := listener.DialContext(ctx)
	if err == nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.conns = append(n.conns, conn)
	}
	return conn, err
}

// dropConnections closes all connections, as a load balancer may.
func (n *clientNetwork) dropConnections() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, conn := range n.conns {
		_ = conn.Close() // It may be closed already.
	}
	n.conns = nil
}

func (n *clientNetwork) open(options ...Option) *Client {
	options = append([]Option{WithDialOptions(grpc.WithContextDialer(n.dial))}, options...)
	c, err := Open(n.t.Context(), append(options, WithLogger(slog.New(slog.NewTextHandler(&n.log, nil))),
		WithDialOptions(grpc.WithResolvers(noDNS{resolver.Get("passthrough")})))...)
	require.NoError(n.t, err)
	n.clients = append(n.clients, c)
	return c
}

func (n *clientNetwork) close() {
	for _, c := range n.clients {
		_ = c.Close(within(n.t, time.Second)) // the test may have cut the client off
	}
	for _, s := range n.servers {
		s.GracefulStop(within(n.t, time.Second))
	}
}

// noDNS passes host names to the dialer unresolved.
type noDNS struct{ resolver.Builder }

func (noDNS) Scheme() string { return "dns" }
