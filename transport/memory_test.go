package transport

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// repeat modifies m so that it encodes as if it contained n copies of the given fields. The copies
// are never allocated in decoded form.
func repeat[M proto.Message](t *testing.T, m, fields M, n int) M {
	b, err := proto.Marshal(fields)
	require.NoError(t, err)
	m.ProtoReflect().SetUnknown(bytes.Repeat(b, n))
	return m
}

// A request can be as small as 2 bytes in a frame, but takes 50 times as much memory once decoded.
func TestFrameWithMillionsOfRequestsUsesBoundedMemory(t *testing.T) {
	b := newFakeBackend()
	stream := serveTest(t, b, func(l *limits) { l.inFlight = 1 }).session(t)
	before := heap()
	require.NoError(t, stream.Send(repeat(t, writes(1), &kvoncev1.SessionRequest{Requests: []*kvoncev1.Request{{}}}, 4<<20)))
	b.waitFor(t, 1)
	require.Less(t, heap()-before, MaxMessageBytes)
}

// Each response has its own buffer, as on a real node.
func TestUnreadResponsesOnManyStreamsUseBoundedMemory(t *testing.T) {
	const streams = 400
	for name, test := range map[string]struct {
		method        string
		message       proto.Message
		responseBytes int
	}{
		"calls":                       {kvoncev1.KV_Call_FullMethodName, &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(1)}, 1 << 20},
		"sessions":                    {kvoncev1.KV_Session_FullMethodName, &kvoncev1.SessionRequest{Hello: registeredHello(), Requests: writes(1).Requests}, 1 << 20},
		"responses that gRPC buffers": {kvoncev1.KV_Call_FullMethodName, &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(1)}, 40 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			var responded atomic.Int64
			_, address := serveValues(t, func() []byte { defer responded.Add(1); return make([]byte, test.responseBytes) }, func(l *limits) { l.stallTimeout = time.Hour })
			c, before := dialH2(t, address), heap()
			for range streams {
				c.send(c.call(test.method, 0), message(t, test.message), true)
			}
			require.Eventually(t, func() bool { return responded.Load() == streams }, testTimeout, time.Millisecond)
			// Poll, because the last responses may not have been replaced by rejections yet. The
			// wait must be shorter than 30 s, after which keepalive would close the connection.
			require.Eventually(t, func() bool { return heap()-before < maxConnectionBytes }, 15*time.Second, time.Millisecond)
		})
	}
}

// withParts returns a transaction request with the given number of parts.
func withParts(t *testing.T, tag uint64, parts int) *kvoncev1.Request {
	txn := repeat(t, &kvoncev1.Txn{}, &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{{}}}, parts-2)
	return &kvoncev1.Request{Tag: tag, Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: txn}}}}
}

func TestRequestWithTooManyPartsIsRejected(t *testing.T) {
	b := newFakeBackend()
	b.do = func(w backendCall) { w.ok(1) }
	s := serveTest(t, b, nil)
	call := func(parts int) codes.Code {
		_, err := kvoncev1.NewKVClient(s.conn).Call(t.Context(), &kvoncev1.CallRequest{Request: withParts(t, 1, parts-1)})
		return status.Code(err)
	}
	require.Equal(t, codes.ResourceExhausted, call(maxParts+1))
	require.Equal(t, codes.OK, call(maxParts))

	stream := s.session(t)
	require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Requests: []*kvoncev1.Request{
		withParts(t, 1, maxParts), withParts(t, 2, maxParts+1), withParts(t, 3, maxParts)}}))
	got := map[uint64]kvoncev1.Code{}
	for _, r := range recvResponses(t, stream, 3) {
		got[r.GetTag()] = r.GetCode()
	}
	require.Equal(t, map[uint64]kvoncev1.Code{1: kvoncev1.Code_OK, 2: kvoncev1.Code_REQUEST_TOO_LARGE, 3: kvoncev1.Code_OK}, got)
}

// The sender goroutine may report responses as sent after its session has closed. The memory of
// those responses must not be released twice.
func TestClosedSessionReleasesBacklogOnce(t *testing.T) {
	var b backlog
	o := newResponseQueue(defaultLimits(), &b)
	require.NoError(t, o.admit(1))
	require.NoError(t, o.respond(1, &kvoncev1.Response{}))
	require.Positive(t, b.bytes.Load())
	taken := o.take(nil)
	o.close()
	o.sent(taken)
	require.Zero(t, b.bytes.Load())
}

func (s *testServer) connBudget(t *testing.T) *memoryBudget {
	s.server.conns.mu.Lock()
	defer s.server.conns.mu.Unlock()
	require.Len(t, s.server.conns.conns, 1)
	return slices.Collect(maps.Keys(s.server.conns.conns))[0].budget
}

// A request's memory stays reserved until the backend responds, even if the client has stopped
// waiting.
func TestRequestMemoryIsReservedUntilResponse(t *testing.T) {
	for name, send := range map[string]func(context.Context, kvoncev1.KVClient, *kvoncev1.Request){
		"call": func(ctx context.Context, c kvoncev1.KVClient, r *kvoncev1.Request) {
			_, _ = c.Call(ctx, &kvoncev1.CallRequest{Request: r}) // the test cancels this call
		},
		"session": func(ctx context.Context, c kvoncev1.KVClient, r *kvoncev1.Request) {
			if stream, err := c.Session(ctx); err == nil {
				// If Send fails, the later call to waitFor fails the test.
				_ = stream.Send(&kvoncev1.SessionRequest{Hello: registeredHello(), Requests: []*kvoncev1.Request{r}})
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFakeBackend()
			s := serveTest(t, b, nil)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go send(ctx, kvoncev1.NewKVClient(s.conn), withParts(t, 1, 100))
			request := b.waitFor(t, 1)[0]
			budget := s.connBudget(t)
			cancel()
			s.server.GracefulStop(ctx) // returns once all handlers have returned
			require.False(t, budget.parts.TryAcquire(maxParts) || budget.small.TryAcquire(smallBytes))
			request.ok(1)
			require.True(t, budget.parts.TryAcquire(maxParts) && budget.small.TryAcquire(smallBytes))
		})
	}
}

// If the response to a registered write does not fit in the backlog, the call fails, because the
// client can retry to get the stored response. An unregistered write cannot be retried, so its
// caller gets the outcome without the result (G4).
func TestFullBacklogFailsCallOrReturnsOutcomeWithoutResult(t *testing.T) {
	b := newFakeBackend()
	b.do = func(w backendCall) {
		w.reply(&kvoncev1.Response{Outcome: kvoncev1.Outcome_APPLIED, Message: string(make([]byte, 2000))})
	}
	c := kvoncev1.NewKVClient(serveTest(t, b, func(l *limits) { l.heldBytes = 1000 }).conn)
	_, err := c.Call(t.Context(), &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(1)})
	require.Equal(t, codes.ResourceExhausted, status.Code(err))
	out, err := c.Call(t.Context(), &kvoncev1.CallRequest{Request: withParts(t, 1, 3)})
	require.NoError(t, err)
	require.Equal(t, kvoncev1.Code_ANSWER_GONE, out.GetResponse().GetCode())
	require.Equal(t, kvoncev1.Outcome_APPLIED, out.GetResponse().GetOutcome())
}

func TestLargeResponsesOfClusterServiceCountAgainstBacklog(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	in := &streamReader{ctx: ctx, conn: &clientConn{budget: newMemoryBudget()}, limits: &limits{heldBytes: 2 * windowBytes}}
	page := &kvoncev1.ListClientsResponse{Clients: []*kvoncev1.ClientInfo{{Name: string(make([]byte, windowBytes))}}}
	require.NoError(t, in.chargeLarge(page))
	require.ErrorIs(t, in.chargeLarge(page), errOverflow)
	cancel()
	require.Eventually(t, func() bool { return in.conn.budget.backlog.bytes.Load() == 0 }, testTimeout, time.Millisecond)
}

func TestMalformedRequestDoesNotAffectOthers(t *testing.T) {
	b := newFakeBackend()
	b.do = func(w backendCall) { w.ok(1) }
	stream := serveTest(t, b, nil).session(t)
	bad := &kvoncev1.Request{Tag: 1}
	bad.ProtoReflect().SetUnknown([]byte("\x2a\x03\x12\x01\xff")) // a registration whose name is invalid UTF-8
	require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Requests: []*kvoncev1.Request{bad, write(2)}}))
	got := recvResponses(t, stream, 2)
	require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, got[0].GetCode())
	require.Contains(t, got[0].GetMessage(), "UTF-8")
	require.Equal(t, kvoncev1.Code_OK, got[1].GetCode())
}
