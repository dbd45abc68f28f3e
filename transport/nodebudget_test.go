package transport

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// budgetedBackend is a backend that shares its pools with the test.
type budgetedBackend struct {
	*fakeBackend
	pools *budget.Node
}

func (b budgetedBackend) Budgets() *budget.Node { return b.pools }

// serveBudgeted starts a server whose buffers are limited to 4 MiB each. The returned function
// opens another connection to it.
func serveBudgeted(t *testing.T, b Backend, pools *budget.Node) func() kvoncev1.KVClient {
	for _, p := range []*budget.Pool{pools.RequestBytes, pools.ResponseBytes, pools.WatchBytes} {
		p.SetLimit(4 << 20)
	}
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	startServer(t, NewServer(b, ServerOptions{Logger: discardLogger()}), lis, lis.Addr().String())
	return func() kvoncev1.KVClient {
		conn, err := grpc.NewClient(lis.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithStaticStreamWindowSize(64<<10))
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, conn.Close()) })
		return kvoncev1.NewKVClient(conn)
	}
}

func keyRead(key []byte) *kvoncev1.Request {
	return &kvoncev1.Request{Tag: 1, Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Get{Get: &kvoncev1.Get{Key: key}}}}}
}

func requireUnused(t *testing.T, p *budget.Pool) {
	t.Helper()
	require.Eventually(t, func() bool { return p.Stats().Used == 0 }, testTimeout, time.Millisecond)
}

func TestUnreadResponsesOfAllConnectionsShareOneBudget(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	b := budgetedBackend{newFakeBackend(), budget.NewNode(0, nil)}
	connect, pool := serveBudgeted(t, b, b.pools), b.pools.ResponseBytes
	for range 12 {
		stream, err := connect().Session(t.Context())
		require.NoError(t, err)
		require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{}, Requests: []*kvoncev1.Request{keyRead(nil)}}))
	}
	for _, call := range b.waitFor(t, 12) {
		call.ok(1 << 20)
	}
	require.Positive(t, pool.Stats().Rejected)
	require.Less(t, pool.Stats().Used, int64(9<<20))

	// A client that reads gets the memory of those that do not.
	healthy := connect()
	for n := 13; ; n++ {
		require.Less(t, n, 1000)
		done := make(chan *kvoncev1.CallResponse, 1)
		go func() {
			out, _ := healthy.Call(t.Context(), &kvoncev1.CallRequest{Request: keyRead(nil)}) // nil fails below
			done <- out
		}()
		b.waitFor(t, n)[n-1].ok(3 << 20)
		code := (<-done).GetResponse().GetCode()
		if code == kvoncev1.Code_OK {
			break
		}
		require.Equal(t, kvoncev1.Code_BUSY, code)
		time.Sleep(100 * time.Millisecond)
	}
	require.Positive(t, pool.Stats().Evicted)
}

func TestLargeRequestsOfAllConnectionsShareOneBudget(t *testing.T) {
	b := budgetedBackend{newFakeBackend(), budget.NewNode(0, nil)}
	connect, pool := serveBudgeted(t, b, b.pools), b.pools.RequestBytes
	const calls = 4
	done := make(chan error, calls)
	for i := range calls {
		b.waitFor(t, i) // so that no upload is in progress while the last one waits
		client := connect()
		go func() {
			_, err := client.Call(t.Context(), &kvoncev1.CallRequest{Request: keyRead(make([]byte, 1<<20))})
			done <- err
		}()
	}
	require.Never(t, func() bool { return len(b.recorded()) == calls }, 50*time.Millisecond, time.Millisecond, "only three requests fit")
	require.Greater(t, pool.Stats().Used, int64(3<<20))
	for i := range calls {
		b.waitFor(t, i+1)[i].ok(1)
	}
	for range calls {
		require.NoError(t, <-done)
	}
	requireUnused(t, pool)
}

// chargingBackend serves watches that charge for each frame until it has been sent.
type chargingBackend struct {
	budgetedBackend
	ended chan int // the number of frames sent
}

func (b chargingBackend) Watch(ctx context.Context, _ *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error {
	budget.StreamOf(ctx).Account = b.pools.WatchBytes.For(budget.User{})
	for sent := 0; ; sent++ {
		if err := send(&kvoncev1.WatchResponse{Incarnation: make([]byte, 1<<20)}); err != nil {
			b.ended <- sent
			return err
		}
	}
}

func TestStalledWatchLeavesNothingInSendBuffersAndIsEvicted(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	b := chargingBackend{budgetedBackend{newFakeBackend(), budget.NewNode(0, nil)}, make(chan int, 1)}
	_, err := serveBudgeted(t, b, b.pools)().Watch(t.Context(), &kvoncev1.WatchRequest{})
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		b.pools.WatchBytes.EvictStalled()
		return len(b.ended) > 0
	}, 20*time.Second, 10*time.Millisecond)
	require.Zero(t, <-b.ended, "a frame is not sent while gRPC holds it")
}

func TestWriteResultSurvivesABudgetThatOthersHaveFilled(t *testing.T) {
	b := budgetedBackend{newFakeBackend(), budget.NewNode(0, nil)}
	b.do = func(c backendCall) {
		c.reply(&kvoncev1.Response{Code: kvoncev1.Code_OK, Result: &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{
			Ops: []*kvoncev1.OpResult{{Previous: &kvoncev1.KeyValue{Value: make([]byte, 1000)}}}}}})
	}
	client, pool := serveBudgeted(t, b, b.pools)(), b.pools.ResponseBytes
	others := pool.For(budget.User{Name: "others"})
	others.Charge(8 << 20)
	put := &kvoncev1.Request{Tag: 1, Kind: &kvoncev1.Request_Unregistered{Unregistered: write(1).GetWrite().GetCommand()}}

	out, err := client.Call(t.Context(), &kvoncev1.CallRequest{Request: put})
	require.NoError(t, err)
	require.Len(t, out.GetResponse().GetCommand().GetOps(), 1, out.GetResponse().GetCode())

	stream, err := client.Session(t.Context())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{}, Requests: []*kvoncev1.Request{put}}))
	_, err = stream.Recv() // the welcome
	require.NoError(t, err)
	require.Len(t, recvResponses(t, stream, 1)[0].GetCommand().GetOps(), 1)
	others.Give(8 << 20)
	requireUnused(t, pool)
}

func TestOutboxChargesTheNodeOnlyOnceSmallResponsesAccumulate(t *testing.T) {
	pool, stalls := budget.NewPool("test", 1<<20), 0
	o := newResponseQueue(defaultLimits(), &backlog{})
	o.node = pool.For(budget.User{})
	o.stall = func() func() { stalls++; return func() { stalls-- } }
	respond := func(n uint64) {
		for tag := range n {
			require.NoError(t, o.admit(tag))
			require.NoError(t, o.respond(tag, &kvoncev1.Response{}))
		}
	}
	respond(10)
	require.Zero(t, pool.Stats().Used)
	require.Zero(t, stalls)
	respond(1000)
	require.InDelta(t, o.bytes, pool.Stats().Used, unchargedQueueBytes)
	require.Equal(t, 1, stalls)
	o.sent(o.take(nil))
	require.Zero(t, pool.Stats().Used)
	require.Zero(t, stalls)
}
