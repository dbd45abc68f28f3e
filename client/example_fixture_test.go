package client_test

import (
	"context"
	"log"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/examplenode"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The examples' results depend on a program that this package does not import.
func TestExamplesRerunWhenTheServerChanges(t *testing.T) {
	testcache.DependsOnBuild(t, ".", examplenode.Server)
}

// exampleNode is a real one-node cluster.
type exampleNode struct {
	address string
	// intercept, if set, is called before a write is sent, and reports whether to send it.
	intercept atomic.Pointer[func() bool]
}

func startNode() *exampleNode { return &exampleNode{address: examplenode.Start()} }

// connect returns a context with a deadline, a client of a new cluster, and a function that ends
// both.
func connect() (context.Context, *client.Client, func()) { return startNode().connect() }

func (n *exampleNode) connect() (context.Context, *client.Client, func()) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	intercepted := client.WithDialOptions(grpc.WithStreamInterceptor(n.openStream))
	c, err := client.Open(ctx, client.WithPinnedEndpoints(n.address), intercepted)
	if err != nil {
		log.Fatal(err)
	}
	return ctx, c, func() {
		_ = c.Close(ctx) // The cluster is discarded.
		cancel()
	}
}

// delayWrites makes writes slow. The context that it returns is cancelled while one is in flight,
// which a deadline could not ensure on a busy machine.
func (n *exampleNode) delayWrites(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	n.intercept.Store(new(func() bool {
		cancel()
		time.Sleep(50 * time.Millisecond)
		return true
	}))
	return ctx
}

// dropWrites is like delayWrites, but the writes are lost.
func (n *exampleNode) dropWrites(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	n.intercept.Store(new(func() bool {
		cancel()
		return false
	}))
	return ctx
}

func (n *exampleNode) openStream(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, d, conn, method, options...)
	return interceptedStream{stream, n}, err
}

type interceptedStream struct {
	grpc.ClientStream
	node *exampleNode
}

func (s interceptedStream) SendMsg(m any) error {
	frame, isFrame := m.(*kvoncev1.SessionRequest)
	if intercept := s.node.intercept.Load(); isFrame && intercept != nil {
		isDropped := func(r *kvoncev1.Request) bool { return r.GetWrite() != nil && !(*intercept)() }
		frame.Requests = slices.DeleteFunc(frame.Requests, isDropped)
	}
	return s.ClientStream.SendMsg(m)
}
