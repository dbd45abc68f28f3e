package transport

import (
	"context"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// serveTCP starts a server on a TCP port. The server responds to every request with the same value,
// whose size is valueBytes.
func serveTCP(t *testing.T, valueBytes int, change func(*limits)) (*testServer, string) {
	value := make([]byte, valueBytes)
	return serveValues(t, func() []byte { return value }, change)
}

func serveValues(t *testing.T, value func() []byte, change func(*limits)) (*testServer, string) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	b := newFakeBackend()
	b.do = func(w backendCall) {
		w.reply(&kvoncev1.Response{Result: &kvoncev1.Response_Read{Read: &kvoncev1.ReadResult{Kvs: []*kvoncev1.KeyValue{{Value: value()}}}}})
	}
	s := NewServer(b, ServerOptions{Logger: discardLogger()})
	if change != nil {
		change(&s.limits)
	}
	return &testServer{server: s, conn: startServer(t, s, lis, lis.Addr().String())}, lis.Addr().String()
}

// heap returns the live heap size in bytes. It runs several garbage collections, because a
// sync.Pool frees its unused buffers only after two collections.
func heap() int {
	var m runtime.MemStats
	for range 3 {
		runtime.GC()
	}
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// A client starts as many maximum-size messages as it can, and finishes none of them. The server
// must stay within the connection's memory budget, and small calls must still succeed.
func TestUnfinishedMessagesStayWithinMemoryBudget(t *testing.T) {
	_, address := serveTCP(t, 1, nil)
	before := heap()
	c := dialH2(t, address)
	left := map[uint32]int{} // bytes to send; the last byte is never sent
	for range maxStreams - 1 {
		id := c.call(kvoncev1.KV_Call_FullMethodName, 0)
		c.send(id, prefix(MaxMessageBytes), false)
		left[id] = MaxMessageBytes - 1
	}
	piece := make([]byte, 16<<10)
	for full := false; !full; {
		for id := range left {
			for n := 1; n > 0; {
				n = min(len(piece), left[id], c.windows[id], c.connWindow)
				if n > 0 {
					c.send(id, piece[:n], false)
					left[id] -= n
				}
			}
			full = full || left[id] == 0
		}
		require.Less(t, c.sent, maxConnectionBytes)
		if !full {
			_, err := c.read()
			require.NoError(t, err)
		}
	}
	small := c.call(kvoncev1.KV_Call_FullMethodName, 0)
	c.send(small, message(t, &kvoncev1.CallRequest{Request: write(1)}), true)
	require.Equal(t, "0", c.status(small))
	require.Less(t, c.sent, maxConnectionBytes)
	require.Less(t, heap()-before, maxConnectionBytes)
	t.Logf("%d MiB sent, %d MiB held", c.sent>>20, (heap()-before)>>20)
}

// Clients that share a connection can all send maximum-size messages concurrently.
func TestConcurrentLargeMessagesSucceed(t *testing.T) {
	slow.Test(t)
	s, _ := serveTCP(t, 1, nil)
	large := write(1)
	large.GetWrite().Salt = make([]byte, MaxMessageBytes-100)
	var all sync.WaitGroup
	for range 2 {
		all.Go(func() {
			_, err := kvoncev1.NewKVClient(s.conn).Call(t.Context(), &kvoncev1.CallRequest{Hello: registeredHello(), Request: large})
			require.NoError(t, err)
		})
		all.Go(func() {
			stream := s.session(t)
			require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Requests: []*kvoncev1.Request{large}}))
			require.EqualValues(t, 1, recvResponses(t, stream, 1)[0].GetTag())
		})
	}
	all.Wait()
}

// A message that is not completed in time fails with DeadlineExceeded.
func TestIncompleteMessageTimesOut(t *testing.T) {
	s, address := serveTCP(t, 1, func(l *limits) { l.frameTimeout = 50 * time.Millisecond })
	silent, err := s.conn.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true}, kvoncev1.KV_Call_FullMethodName)
	require.NoError(t, err)
	require.Equal(t, codes.DeadlineExceeded, status.Code(silent.RecvMsg(&kvoncev1.CallResponse{})), "the message was never started")

	session := s.session(t) // an idle session has no timeout
	c := dialH2(t, address)
	for _, method := range []string{kvoncev1.KV_Call_FullMethodName, kvoncev1.KV_Session_FullMethodName} {
		id := c.call(method, 0)
		c.send(id, append(prefix(100), "half"...), false)
		require.Equal(t, "4", c.status(id))
	}
	require.NoError(t, session.Send(writes(1)))
	recvResponses(t, session, 1)
}

func TestLongHeadersAreRejected(t *testing.T) {
	_, address := serveTCP(t, 1, nil)
	c := dialH2(t, address)
	fits := c.call(kvoncev1.KV_Call_FullMethodName, maxHeaderBytes-1000)
	c.send(fits, message(t, &kvoncev1.CallRequest{Request: write(1)}), true)
	require.Equal(t, "0", c.status(fits))
	id := c.call(kvoncev1.KV_Call_FullMethodName, maxHeaderBytes)
	for {
		f, err := c.read()
		require.NoError(t, err)
		// gRPC may also reset the stream of the earlier, successful call, so ignore resets without
		// an error.
		if reset, ok := f.(*http2.RSTStreamFrame); ok && reset.ErrCode != http2.ErrCodeNo {
			require.Equal(t, id, reset.StreamID)
			return
		}
	}
}

// requestOverBudget requests more response data than fits in the connection's memory budget, and
// reads none of the responses.
func requestOverBudget(t *testing.T, c *h2) (calls []uint32) {
	for range largeBytes>>20 + 10 {
		id := c.call(kvoncev1.KV_Call_FullMethodName, 0)
		c.send(id, message(t, &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(1)}), true)
		calls = append(calls, id)
	}
	return calls
}

// If a client does not read its responses, the server closes the connection and stays within the
// memory budget.
func TestUnreadResponsesCloseConnection(t *testing.T) {
	slow.Test(t)
	_, address := serveTCP(t, 1<<20, func(l *limits) { l.stallTimeout = time.Second })
	c := dialH2(t, address)
	before := heap()
	requestOverBudget(t, c)
	for {
		if _, err := c.read(); err != nil {
			require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
			break
		}
	}
	require.Less(t, heap()-before, maxConnectionBytes)
}

// A client that starts reading late still gets every response.
func TestLateReaderGetsAllResponses(t *testing.T) {
	_, address := serveTCP(t, 1<<20, nil)
	c := dialH2(t, address)
	calls := requestOverBudget(t, c)
	require.NoError(t, c.framer.WriteWindowUpdate(0, 1<<30))
	for _, id := range calls {
		require.NoError(t, c.framer.WriteWindowUpdate(id, 2<<20))
	}
	for ended := 0; ended < len(calls); {
		f, err := c.read()
		require.NoError(t, err)
		if h, ok := f.(*http2.MetaHeadersFrame); ok && h.StreamEnded() {
			ended++
		}
	}
}

// A response's memory is released when gRPC frees the response's buffer. It is also released if
// gRPC abandons the buffer, which can happen for a cancelled call.
func TestResponseMemoryIsReleased(t *testing.T) {
	budget := newMemoryBudget()
	in := &streamReader{ctx: t.Context(), conn: &clientConn{budget: budget}, limits: &limits{}}
	encode := func() mem.BufferSlice {
		data, err := codec{}.Marshal(&outgoing{in, &kvoncev1.Response{Message: string(make([]byte, MaxMessageBytes))}})
		require.NoError(t, err)
		require.False(t, budget.large.TryAcquire(largeBytes))
		return data
	}
	free := func() bool {
		if !budget.large.TryAcquire(largeBytes) {
			return false
		}
		budget.large.Release(largeBytes)
		return true
	}
	encode().Free()
	require.True(t, free())
	encode()
	require.Eventually(t, func() bool { runtime.GC(); return free() }, testTimeout, time.Millisecond)
}

// The memory budget is fully released no matter when calls are cancelled.
func TestCancelledCallsReleaseMemory(t *testing.T) {
	s, _ := serveTCP(t, windowBytes, nil)
	for i := range 30 {
		var all sync.WaitGroup
		for j := range 50 {
			all.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i*j%97)*20*time.Microsecond)
				defer cancel()
				// The call may or may not time out.
				_, _ = kvoncev1.NewKVClient(s.conn).Call(ctx, &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(1)})
			})
		}
		all.Wait()
	}
	budget := s.connBudget(t)
	for all, size := range map[*semaphore.Weighted]int64{budget.large: largeBytes, budget.uploads: MaxMessageBytes, budget.small: smallBytes} {
		require.Eventually(t, func() bool {
			runtime.GC()
			return all.TryAcquire(size)
		}, testTimeout, time.Millisecond)
	}
	require.Eventually(t, func() bool { return budget.backlog.bytes.Load() == 0 }, testTimeout, time.Millisecond)
}

// An application can run all its sessions over one connection.
func TestOneConnectionSupportsThousandSessions(t *testing.T) {
	s, _ := serveTCP(t, 1, nil)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for tag := range uint64(1000) {
		stream, err := kvoncev1.NewKVClient(s.conn).Session(ctx)
		require.NoError(t, err, "session %d", tag)
		require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Hello: registeredHello(), Requests: writes(tag).GetRequests()}))
		_, err = stream.Recv()
		require.NoError(t, err)
		require.Equal(t, tag, recvResponses(t, stream, 1)[0].GetTag())
	}
}
