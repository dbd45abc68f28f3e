package transport

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// blockSender makes a session's sender goroutine block, by sending two responses to a client that
// is not reading. The first response exceeds the flow-control window, so sending the second one
// blocks.
func blockSender(t *testing.T, b *fakeBackend, stream kvoncev1.KV_SessionClient) {
	t.Helper()
	require.NoError(t, stream.Send(writes(1, 2)))
	for _, w := range b.waitFor(t, 2) {
		w.ok(512 << 10)
	}
}

// Responses that are queued while a frame is being sent are batched into one frame.
func TestResponsesAreCoalesced(t *testing.T) {
	const n = 100
	b := newFakeBackend()
	s := serveTest(t, b, func(l *limits) { l.frameBytes = 64 << 10 })
	stream := s.session(t)
	blockSender(t, b, stream)
	frame := &kvoncev1.SessionRequest{}
	for tag := uint64(3); tag < 3+n; tag++ {
		frame.Requests = append(frame.Requests, write(tag))
	}
	require.NoError(t, stream.Send(frame))
	for _, w := range b.waitFor(t, 2+n)[2:] {
		w.ok(1)
	}
	sizes := []int{}
	for got := 0; got < 2+n; {
		f, err := stream.Recv()
		require.NoError(t, err)
		got += len(f.GetResponses())
		sizes = append(sizes, len(f.GetResponses()))
	}
	require.Equal(t, []int{1, 1}, sizes[:2], "responses in each frame")
	require.LessOrEqual(t, len(sizes), 4, "some responses may be queued before the second large one is sent")
}

func TestResponsesAreSplitIntoFramesAtByteLimit(t *testing.T) {
	tests := []struct {
		sizes []int
		want  []int // responses per frame
	}{
		{[]int{10}, []int{1}},
		{[]int{50, 50, 1}, []int{2, 1}},
		{[]int{500}, []int{1}},
		{[]int{1, 500, 1, 1}, []int{1, 1, 2}},
		{[]int{99, 2, 98, 1}, []int{1, 2, 1}},
	}
	for _, tt := range tests {
		var batch []sizedResponse
		for _, size := range tt.sizes {
			batch = append(batch, sizedResponse{size: size})
		}
		var got []int
		for len(batch) > 0 {
			var frame []sizedResponse
			frame, batch = splitFrame(batch, 100)
			got = append(got, len(frame))
		}
		require.Equal(t, tt.want, got, "%v", tt.sizes)
	}
}

// The computed size of a response is an upper bound on its encoded size in a frame.
func TestResponseSizeIsAnUpperBound(t *testing.T) {
	l := defaultLimits()
	for _, size := range []int{0, 100, 200, 1 << 14, 1 << 20, 4 << 20} {
		r := &kvoncev1.Response{Message: string(make([]byte, size))}
		a := l.sizeResponse(1, r)
		frame := &kvoncev1.SessionResponse{Responses: []*kvoncev1.Response{r, r}}
		require.LessOrEqual(t, proto.Size(frame), 2*a.size)
	}
}

// If a client stops reading while its queue is full, the server closes the stream. The client sees
// the error when it reads again.
func TestSlowReaderIsDisconnected(t *testing.T) {
	t.Parallel()
	b := newFakeBackend()
	s := serveTest(t, b, func(l *limits) {
		l.queuedBytes = 1 << 10
		l.stallTimeout = time.Second // long enough to start sending the first response
	})
	stream := s.session(t)
	blockSender(t, b, stream)
	require.Eventually(t, func() bool { return s.server.sessionCount() == 0 }, testTimeout, time.Millisecond)
	require.EqualValues(t, 1, recvResponses(t, stream, 1)[0].GetTag())
	frame, err := stream.Recv()
	if err == nil { // The previous read can unblock the second response before gRPC closes the stream.
		require.EqualValues(t, 2, frame.GetResponses()[0].GetTag())
		_, err = stream.Recv()
	}
	require.Equal(t, codes.ResourceExhausted, status.Code(err), err)
}

// When the backlog is full, a read response is replaced by a rejection. The rejection is accurate,
// because a read has no effect (G4). For any other response, the server closes the stream.
func TestOutboxNeverExceedsItsLimit(t *testing.T) {
	l := defaultLimits()
	l.heldBytes = 10_000
	o := newResponseQueue(l, &backlog{})
	for tag := range uint64(4) {
		require.NoError(t, o.admit(tag))
	}
	big := func() *kvoncev1.ReadResult {
		return &kvoncev1.ReadResult{Kvs: []*kvoncev1.KeyValue{{Value: make([]byte, 6000)}}}
	}
	read := func() *kvoncev1.Response {
		return &kvoncev1.Response{Code: kvoncev1.Code_OK, Result: &kvoncev1.Response_Read{Read: big()}}
	}
	require.NoError(t, o.respond(0, read()))
	require.NoError(t, o.respond(1, read()))
	got := o.take(nil)
	require.Len(t, got, 2)
	require.Equal(t, kvoncev1.Code_OK, got[0].response.GetCode())
	require.Equal(t, kvoncev1.Code_BUSY, got[1].response.GetCode())
	require.Equal(t, kvoncev1.Outcome_REFUSED, got[1].response.GetOutcome())
	require.EqualValues(t, 1, got[1].response.GetTag())

	command := &kvoncev1.Response{Code: kvoncev1.Code_OK, Message: string(make([]byte, 6000))}
	require.ErrorIs(t, o.respond(2, command), errOverflow)

	o.sent(got)
	require.NoError(t, o.respond(3, read()))
	require.Equal(t, kvoncev1.Code_OK, o.take(nil)[0].response.GetCode())
}

func TestBacklogOverflowClosesStream(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, func(l *limits) { l.heldBytes = 1000 })
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1)))
	b.waitFor(t, 1)[0].reply(&kvoncev1.Response{Code: kvoncev1.Code_OK, Message: string(make([]byte, 2000))})
	requireEnd(t, stream, codes.ResourceExhausted)
}

// A session admits no requests while its queue is over the limit, and resumes once the responses
// are sent.
func TestSessionStopsReadingWhileItsOutboxIsFull(t *testing.T) {
	o := newResponseQueue(limits{inFlight: 10, queuedBytes: 1000, heldBytes: 1 << 20, responseBytes: 1 << 20}, &backlog{})
	require.NoError(t, o.admit(1))
	require.NoError(t, o.respond(1, &kvoncev1.Response{Message: string(make([]byte, 1000))}))
	require.ErrorIs(t, o.admit(2), errQueueFull)
	batch := o.take(nil)
	require.ErrorIs(t, o.admit(2), errQueueFull, "responses count until they are sent")
	o.sent(batch)
	require.Len(t, o.freed, 1)
	require.NoError(t, o.admit(2))
	require.False(t, o.idle())
	o.close()
	require.ErrorIs(t, o.admit(3), errQueueClosed)
}

// A response that exceeds the maximum message size loses its result but keeps its outcome (G4).
func TestOversizedResponseKeepsItsOutcome(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, func(l *limits) { l.responseBytes = 1000 })
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(4)))
	b.waitFor(t, 1)[0].ok(2000)
	r := recvResponses(t, stream, 1)[0]
	require.Equal(t, kvoncev1.Code_ANSWER_GONE, r.GetCode())
	require.Equal(t, kvoncev1.Outcome_APPLIED, r.GetOutcome())
	require.EqualValues(t, 4, r.GetIndex())
	require.EqualValues(t, 1000, r.GetLimit())
}

// The largest allowed response fits in one message. A request frame above the message limit closes
// the stream.
func TestMessageSizeLimits(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, func(l *limits) { l.heldBytes *= 2 })
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1)))
	b.waitFor(t, 1)[0].ok(s.server.limits.responseBytes - 100)
	require.Equal(t, kvoncev1.Code_OK, recvResponses(t, stream, 1)[0].GetCode())

	large := write(2)
	large.GetWrite().Salt = make([]byte, MaxMessageBytes)
	require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Requests: []*kvoncev1.Request{large}}))
	requireEnd(t, stream, codes.ResourceExhausted)
}

func TestStallCallbackRepeatsUntilItReturnsTrue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 30 * time.Second
		var calls []time.Duration
		begin := time.Now()
		w := newStallWatch(limit, func() bool {
			calls = append(calls, time.Since(begin))
			return len(calls) == 2
		})
		w.start()
		<-time.After(limit - 1)
		w.stop()
		<-time.After(2 * limit)
		synctest.Wait()
		require.Empty(t, calls, "stopping in time is not a stall")

		begin = time.Now()
		w.start()
		<-time.After(10 * limit)
		synctest.Wait()
		require.Equal(t, []time.Duration{limit, 2 * limit}, calls, "the callback repeats until it returns true")
		w.stop()
	})
}
