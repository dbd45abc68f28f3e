package engine_test

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const watchedCluster = "0123456789abcdef"

// watchNodes is a fake three-node cluster, led by n1, that passes each Watch call to the test.
type watchNodes struct {
	t         *testing.T
	calls     chan *watchCall
	listeners map[string]*bufconn.Listener
	dials     atomic.Int64
}

type watchNode struct {
	kvoncev1.UnimplementedKVServer
	id    string
	calls chan *watchCall
}

// watchCall is a Watch call that the test responds to.
type watchCall struct {
	*kvoncev1.WatchRequest
	t      *testing.T
	node   string
	stream grpc.ServerStreamingServer[kvoncev1.WatchResponse]
	result chan error
}

func (n *watchNode) Watch(r *kvoncev1.WatchRequest, stream grpc.ServerStreamingServer[kvoncev1.WatchResponse]) error {
	call := &watchCall{WatchRequest: r, node: n.id, stream: stream, result: make(chan error, 1)}
	n.calls <- call
	select {
	case err := <-call.result:
		return err
	case <-stream.Context().Done():
		return nil
	}
}

func watchAddress(node string) string { return "127.0.0.1:410" + node[1:] }

// withWatchNodes runs a test in a synctest bubble, which also fails the test if it leaks a
// goroutine.
func withWatchNodes(t *testing.T, test func(*testing.T, *watchNodes)) {
	synctest.Test(t, func(t *testing.T) {
		f := &watchNodes{t: t, calls: make(chan *watchCall, 4096), listeners: map[string]*bufconn.Listener{}}
		for _, id := range []string{"n1", "n2", "n3"} {
			lis, server := bufconn.Listen(1<<20), grpc.NewServer(grpc.MaxConcurrentStreams(1024))
			f.listeners[watchAddress(id)] = lis
			kvoncev1.RegisterKVServer(server, &watchNode{id: id, calls: f.calls})
			go func() { _ = server.Serve(lis) }()
			t.Cleanup(server.Stop)
		}
		test(t, f)
	})
}

func (f *watchNodes) open(options ...Option) *Client {
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		f.dials.Add(1)
		return f.listeners[addr].DialContext(ctx)
	}
	c, err := Open(f.t.Context(), slices.Concat([]Option{
		WithDialOptions(grpc.WithContextDialer(dial)), WithLogger(slog.New(slog.DiscardHandler))}, options)...)
	require.NoError(f.t, err)
	f.t.Cleanup(func() { require.NoError(f.t, c.Close(context.Background())) })
	return c
}

// next returns the next Watch call, and requires that it reached the given node.
func (f *watchNodes) next(node string) *watchCall {
	f.t.Helper()
	call := f.any()
	require.Equal(f.t, node, call.node)
	return call
}

func (f *watchNodes) any() *watchCall {
	f.t.Helper()
	select {
	case call := <-f.calls:
		call.t = f.t
		return call
	case <-time.After(time.Minute):
		f.t.Fatal("no node was called")
		return nil
	}
}

func (c *watchCall) send(frame *kvoncev1.WatchResponse) *watchCall {
	c.t.Helper()
	require.NoError(c.t, c.stream.Send(frame))
	return c
}

// welcome sends a Welcome message that claims to be from the cluster that the client expects.
func (c *watchCall) welcome() *watchCall {
	return c.send(&kvoncev1.WatchResponse{Welcome: &kvoncev1.Welcome{Code: kvoncev1.Code_OK, Incarnation: c.cluster(),
		NodeId: c.node, Leader: &kvoncev1.Leader{NodeId: "n1", ClientAddress: watchAddress("n1")}}})
}

func (c *watchCall) cluster() []byte {
	if len(c.Hello.Incarnation) == 0 {
		return []byte(watchedCluster)
	}
	return c.Hello.Incarnation
}

func (c *watchCall) start(revision uint64) *watchCall {
	return c.welcome().send(&kvoncev1.WatchResponse{Incarnation: c.cluster(), Revision: revision})
}

// resume checks that the client requested the changes after the given revision, and starts the
// watch.
func (c *watchCall) resume(revision uint64) *watchCall {
	c.t.Helper()
	require.Equal(c.t, kvoncev1.WatchRequest_AFTER_REVISION, c.Mode)
	require.Equal(c.t, revision, c.AfterRevision)
	return c.start(revision)
}

// list checks that the client requested a listing, and starts the watch.
func (c *watchCall) list(revision uint64) *watchCall {
	c.t.Helper()
	require.Equal(c.t, kvoncev1.WatchRequest_LIST_AND_FOLLOW, c.Mode)
	require.Zero(c.t, c.AfterRevision)
	return c.start(revision)
}

func (c *watchCall) puts(revision uint64, keys ...string) *watchCall {
	return c.send(&kvoncev1.WatchResponse{Revision: revision, Events: putEvents(keys)})
}

func (c *watchCall) partial(revision uint64, keys ...string) *watchCall {
	return c.send(&kvoncev1.WatchResponse{Revision: revision, Events: putEvents(keys), Partial: true})
}

func putEvents(keys []string) (events []*kvoncev1.Event) {
	for _, key := range keys {
		events = append(events, &kvoncev1.Event{Type: kvoncev1.Event_PUT, Kv: &kvoncev1.KeyValue{Key: []byte(key), Value: []byte("v")}})
	}
	return events
}

func (c *watchCall) reject(code kvoncev1.Code) {
	c.send(&kvoncev1.WatchResponse{Error: &kvoncev1.Response{Code: code, Message: "rejected by the test"}}).end(nil)
}

func (c *watchCall) otherCluster(succession *kvoncev1.Succession) {
	c.send(&kvoncev1.WatchResponse{Welcome: &kvoncev1.Welcome{Code: kvoncev1.Code_WRONG_CLUSTER, Incarnation: []byte(successor),
		Succession: succession, Leader: &kvoncev1.Leader{NodeId: "n1"}}}).end(nil)
}

func (c *watchCall) end(err error) { c.result <- err }

func (f *watchNodes) watch(options ...WatchOption) *testclient.WatchOutput {
	return testclient.WatchInBackground(f.t.Context(), f.t, f.open(), options...)
}
