package client_test

import (
	"context"
	"log"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// exampleNode is a real node with in-memory storage. The examples do not use kvoncetest, because a
// user's "go mod tidy" would then resolve the dependencies of the whole server.
type exampleNode struct {
	*service.Service
	cluster *memcluster.Cluster
	address string
	stop    func()
	// intercept, if set, receives each write as a function that executes it.
	intercept atomic.Pointer[func(execute func())]
}

// startNode starts an empty one-node cluster on a free loopback port.
func startNode() *exampleNode {
	cluster := memcluster.New(exampleT{}, 1, func(m *memcluster.Node) {
		const timeout = 10 * time.Millisecond // A single node cannot lose an election.
		m.Tuning.HeartbeatTimeout, m.Tuning.ElectionTimeout, m.Tuning.LeaderLeaseTimeout = timeout, timeout, timeout
	})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	n := &exampleNode{Service: cluster.Leader().Service, cluster: cluster, address: listener.Addr().String()}
	server := transport.NewServer(n, transport.ServerOptions{Logger: slog.New(slog.DiscardHandler)})
	go func() { _ = server.Serve(listener) }()
	n.stop = func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		server.GracefulStop(ctx)
		cluster.Close()
	}
	return n
}

// connect returns a context with a deadline, a client of a new cluster, and a function that stops both.
func connect() (context.Context, *client.Client, func()) { return startNode().connect() }

func (n *exampleNode) connect() (context.Context, *client.Client, func()) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	c, err := client.Open(ctx, client.WithPinnedEndpoints(n.address))
	if err != nil {
		log.Fatal(err)
	}
	return ctx, c, func() {
		_ = c.Close(ctx) // The cluster is discarded.
		cancel()
		n.stop()
	}
}

// delayWrites makes writes slow. The context that it returns is cancelled while one is in flight,
// which a deadline could not ensure on a busy machine.
func (n *exampleNode) delayWrites(ctx context.Context) context.Context {
	return n.interruptWrites(ctx, func(execute func()) { time.AfterFunc(50*time.Millisecond, execute) })
}

// dropWrites is like delayWrites, but the writes are lost.
func (n *exampleNode) dropWrites(ctx context.Context) context.Context {
	return n.interruptWrites(ctx, func(func()) {})
}

func (n *exampleNode) interruptWrites(ctx context.Context, then func(execute func())) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	n.intercept.Store(new(func(execute func()) {
		cancel()
		then(execute)
	}))
	return ctx
}

// Do implements transport.Backend.
func (n *exampleNode) Do(caller transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	execute := func() { n.Service.Do(caller, r, reply) }
	if intercept := n.intercept.Load(); intercept != nil && r.GetWrite() != nil {
		(*intercept)(execute)
		return
	}
	execute()
}

// exampleT has the methods of testing.TB that memcluster calls, because an example has no test.
type exampleT struct{ testing.TB }

func (exampleT) Helper()                           {}
func (exampleT) Name() string                      { return "Example" }
func (exampleT) Errorf(format string, args ...any) { log.Panicf(format, args...) }
