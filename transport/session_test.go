package transport

import (
	"context"
	"crypto/sha256"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// An invalid hello is rejected in the Welcome message, never with a stream status (G4). A missing
// or incomplete identity is never treated as a new client (G8).
func TestHelloIsValidated(t *testing.T) {
	tests := []struct {
		name  string
		first *kvoncev1.SessionRequest
		want  kvoncev1.Code
	}{
		{"anonymous", &kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{}}, kvoncev1.Code_OK},
		{"registered", &kvoncev1.SessionRequest{Hello: registeredHello()}, kvoncev1.Code_OK},
		{"missing", writes(1), kvoncev1.Code_INVALID_ARGUMENT},
		{"no secret", &kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{ClientId: 7}}, kvoncev1.Code_INVALID_ARGUMENT},
		{"long secret", &kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{ClientId: 7, Secret: make([]byte, 17)}}, kvoncev1.Code_INVALID_ARGUMENT},
		{"secret without client ID", &kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{Secret: make([]byte, 16)}}, kvoncev1.Code_INVALID_ARGUMENT},
		{"short incarnation", &kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{Incarnation: []byte("x")}}, kvoncev1.Code_INVALID_ARGUMENT},
		{"other cluster", &kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{Incarnation: make([]byte, 16)}}, kvoncev1.Code_WRONG_CLUSTER},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			b := newFakeBackend()
			s := serveTest(t, b, nil)
			stream, w := s.open(t, tt.first)
			require.Equal(t, tt.want, w.GetCode(), w.GetMessage())
			if tt.want == kvoncev1.Code_OK {
				require.NoError(t, stream.CloseSend())
			}
			requireEnd(t, stream, codes.OK)
			require.Empty(t, b.recorded())
		})
	}
}

func TestSessionTimesOutWithoutHello(t *testing.T) {
	s := serveTest(t, newFakeBackend(), func(l *limits) { l.helloTimeout = 10 * time.Millisecond })
	stream, w := s.open(t, nil)
	require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, w.GetCode())
	requireEnd(t, stream, codes.OK)
}

func TestSecondHelloClosesStream(t *testing.T) {
	s := serveTest(t, newFakeBackend(), nil)
	stream := s.session(t)
	require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Hello: registeredHello()}))
	requireEnd(t, stream, codes.InvalidArgument)
}

// The first frame may already contain requests. With each request, the backend receives the
// caller's identity, which includes the hash of the secret but never the secret itself.
func TestCallerIdentityIsTakenFromHello(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	stream, _ := s.open(t, &kvoncev1.SessionRequest{Hello: registeredHello(), Requests: writes(5).GetRequests()})
	w := b.waitFor(t, 1)[0]
	require.NotZero(t, w.caller.Session)
	w.caller.Session = 0
	require.Equal(t, Caller{ClientID: 7, Verifier: sha256.Sum256([]byte("sixteen byte key")), Registrar: "bufconn", Credentials: access.Credentials{Address: "bufconn"}}, w.caller)
	w.ok(1)
	require.EqualValues(t, 5, recvResponses(t, stream, 1)[0].GetTag())
}

// An invalid request gets a response with the outcome "refused" (G4), and the stream stays open.
func TestInvalidRequestsAreRejectedWithoutClosingStream(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	stream, _ := s.open(t, &kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{}, Requests: []*kvoncev1.Request{
		{Tag: 1},
		write(2),
		{Tag: 3, Kind: &kvoncev1.Request_Cancel{}},
		{Tag: 4, Kind: &kvoncev1.Request_Touch{}},
		{Tag: 5, Kind: &kvoncev1.Request_Close{}},
		{Tag: 6, Kind: &kvoncev1.Request_Read{}},
	}})
	for _, r := range recvResponses(t, stream, 5) {
		require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, r.GetCode())
		require.Equal(t, kvoncev1.Outcome_REFUSED, r.GetOutcome())
		require.NotEmpty(t, r.GetMessage())
	}
	kept := b.waitFor(t, 1)
	require.Len(t, kept, 1)
	kept[0].ok(1)
	require.EqualValues(t, 6, recvResponses(t, stream, 1)[0].GetTag())
}

// Responses are sent in the order in which the backend produces them, not in request order.
func TestResponsesAreSentInCompletionOrder(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1, 2, 3, 4)))
	kept := b.waitFor(t, 4)
	for _, i := range []int{2, 0, 3, 1} {
		kept[i].ok(1)
	}
	var tags []uint64
	for _, r := range recvResponses(t, stream, 4) {
		require.Equal(t, r.GetTag(), r.GetIndex(), "the response matches its request")
		tags = append(tags, r.GetTag())
	}
	require.Equal(t, []uint64{3, 1, 4, 2}, tags)
}

// If the server rejected a request with a duplicate tag, the client would mistake the rejection for
// the final outcome of the first request with that tag. The server therefore closes the stream and
// leaves both requests unresolved (G4).
func TestDuplicateTagClosesStream(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1, 2, 1)))
	requireEnd(t, stream, codes.InvalidArgument)
	require.Len(t, b.recorded(), 2)
}

func TestTagCanBeReusedAfterResponse(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	stream := s.session(t)
	for i := range 3 {
		require.NoError(t, stream.Send(writes(1)))
		b.waitFor(t, i+1)[i].ok(1)
		require.EqualValues(t, 1, recvResponses(t, stream, 1)[0].GetTag())
	}
}

// A second response to the same request is dropped.
func TestSecondResponseIsDropped(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1, 2)))
	kept := b.waitFor(t, 2)
	kept[0].ok(1)
	kept[0].ok(1)
	kept[1].ok(1)
	require.NoError(t, stream.CloseSend())
	got := recvResponses(t, stream, 2)
	require.EqualValues(t, 1, got[0].GetTag())
	require.EqualValues(t, 2, got[1].GetTag())
	requireEnd(t, stream, codes.OK)
}

// A client that has closed its side of the stream still gets every response.
func TestHalfClosedStreamGetsAllResponses(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1, 2)))
	require.NoError(t, stream.CloseSend())
	for _, w := range b.waitFor(t, 2) {
		w.ok(1)
	}
	require.Len(t, recvResponses(t, stream, 2), 2)
	requireEnd(t, stream, codes.OK)
}

// At the in-flight limit, the session stops reading. After each response, it reads one more
// request.
func TestSessionStopsReadingAtInFlightLimit(t *testing.T) {
	const limit = 8
	b := newFakeBackend()
	s := serveTest(t, b, func(l *limits) { l.inFlight = limit })
	stream := s.session(t)
	for tag := uint64(1); tag <= 4*limit; tag++ {
		require.NoError(t, stream.Send(writes(tag)))
	}
	for n := limit; n <= 4*limit; n++ {
		kept := b.waitFor(t, n)
		require.Len(t, kept, n, "each response admits one more request")
		kept[n-limit].ok(1)
		recvResponses(t, stream, 1)
	}
}

// After a client disconnects, late responses are dropped without blocking the backend.
func TestResponsesAfterDisconnectAreDropped(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	leave := s.cancellableSession(t, 1, 2, 3)
	kept := b.waitFor(t, 3)
	leave()
	require.Eventually(t, func() bool { return s.server.sessionCount() == 0 }, testTimeout, time.Millisecond)
	for _, w := range kept {
		w.ok(1 << 20)
	}
	require.NoError(t, s.session(t).CloseSend())
}

// No goroutines leak if a client disconnects while its session is at the in-flight limit. A leak
// would make GracefulStop hang, because it waits for all session goroutines.
func TestDisconnectAtInFlightLimitLeaksNoGoroutines(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, func(l *limits) { l.inFlight = 1 })
	leave := s.cancellableSession(t, 1, 2)
	b.waitFor(t, 1)
	leave()
	require.Eventually(t, func() bool { return s.server.sessionCount() == 0 }, testTimeout, time.Millisecond)
	s.server.GracefulStop(t.Context())
	require.Len(t, b.recorded(), 1)
}

// cancellableSession opens a stream and sends writes with the given tags. The returned function
// cancels the stream.
func (s *testServer) cancellableSession(t *testing.T, tags ...uint64) (leave func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	stream, err := kvoncev1.NewKVClient(s.conn).Session(ctx)
	require.NoError(t, err)
	require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Hello: registeredHello(), Requests: writes(tags...).GetRequests()}))
	return cancel
}
