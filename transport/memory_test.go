package transport

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// repeat makes a message carry the fields of another one n times over, without the memory that those would take.
func repeat[M proto.Message](t *testing.T, m, fields M, n int) M {
	b, err := proto.Marshal(fields)
	require.NoError(t, err)
	m.ProtoReflect().SetUnknown(bytes.Repeat(b, n))
	return m
}

// A request takes two bytes of a frame at least, and fifty times as much once it is decoded.
func TestFrameOfMillionsOfRequests(t *testing.T) {
	b := newScripted()
	stream := serveTest(t, b, func(l *limits) { l.inFlight = 1 }).session(t)
	before := heap()
	require.NoError(t, stream.Send(repeat(t, writes(1), &kvoncev1.SessionRequest{Requests: []*kvoncev1.Request{{}}}, 4<<20)))
	b.waitFor(t, 1)
	require.Less(t, heap()-before, MaxMessageBytes)
}

// Each answer has bytes of its own, as those of a node have.
func TestUnreadAnswersOfManyStreams(t *testing.T) {
	const streams = 400
	for name, test := range map[string]struct {
		method  string
		message proto.Message
		answer  int
	}{
		"calls":                   {kvoncev1.KV_Call_FullMethodName, &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(1)}, 1 << 20},
		"sessions":                {kvoncev1.KV_Session_FullMethodName, &kvoncev1.SessionRequest{Hello: registeredHello(), Requests: writes(1).Requests}, 1 << 20},
		"answers that gRPC takes": {kvoncev1.KV_Call_FullMethodName, &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(1)}, 40 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			var answered atomic.Int64
			_, address := serveValues(t, func() []byte { defer answered.Add(1); return make([]byte, test.answer) }, nil)
			c, before := dialH2(t, address), heap()
			for range streams {
				c.send(c.call(test.method, 0), message(t, test.message), true)
			}
			require.Eventually(t, func() bool { return answered.Load() == streams }, patience, time.Millisecond)
			require.Less(t, heap()-before, MaxConnectionBytes)
		})
	}
}

// withParts returns a transaction that has so many.
func withParts(t *testing.T, tag uint64, parts int) *kvoncev1.Request {
	txn := repeat(t, &kvoncev1.Txn{}, &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{{}}}, parts-2)
	return &kvoncev1.Request{Tag: tag, Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: txn}}}}
}

func TestRequestWithTooManyParts(t *testing.T) {
	b := newScripted()
	b.do = func(w work) { w.ok(1) }
	s := serveTest(t, b, nil)
	call := func(parts int) codes.Code {
		_, err := kvoncev1.NewKVClient(s.conn).Call(t.Context(), &kvoncev1.CallRequest{Request: withParts(t, 1, parts-1)})
		return status.Code(err)
	}
	require.Equal(t, codes.ResourceExhausted, call(MaxParts+1))
	require.Equal(t, codes.OK, call(MaxParts))

	stream := s.session(t)
	require.NoError(t, stream.Send(&kvoncev1.SessionRequest{Requests: []*kvoncev1.Request{
		withParts(t, 1, MaxParts), withParts(t, 2, MaxParts+1), withParts(t, 3, MaxParts)}}))
	got := map[uint64]kvoncev1.Code{}
	for _, r := range answers(t, stream, 3) {
		got[r.GetTag()] = r.GetCode()
	}
	require.Equal(t, map[uint64]kvoncev1.Code{1: kvoncev1.Code_OK, 2: kvoncev1.Code_REQUEST_TOO_LARGE, 3: kvoncev1.Code_OK}, got)
}

// The sender of a session that has ended may still report what it has sent.
func TestEndedSessionGivesItsAnswersRoomBackOnce(t *testing.T) {
	var b backlog
	o := newOutbox(defaultLimits(), &b)
	require.NoError(t, o.admit(1))
	require.NoError(t, o.respond(1, &kvoncev1.Response{}))
	require.Positive(t, b.bytes.Load())
	taken := o.take(nil)
	o.close()
	o.sent(taken)
	require.Zero(t, b.bytes.Load())
}
