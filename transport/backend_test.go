package transport

import (
	"context"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// testTimeout is how long a test waits for something that should happen immediately.
const testTimeout = 30 * time.Second

// backendCall is a request that the fake backend received.
type backendCall struct {
	caller  Caller
	request *kvoncev1.Request
	reply   func(*kvoncev1.Response)
}

// ok replies with a successful read result whose value has the given size.
func (w backendCall) ok(size int) {
	w.reply(&kvoncev1.Response{
		Code:    kvoncev1.Code_OK,
		Outcome: kvoncev1.Outcome_APPLIED,
		Index:   w.request.GetTag(),
		Result: &kvoncev1.Response_Read{Read: &kvoncev1.ReadResult{
			Kvs: []*kvoncev1.KeyValue{{Key: []byte("k"), Value: make([]byte, size)}},
		}},
	})
}

// fakeBackend passes each request to the test. It accepts a hello only if the hello is for the
// backend's own cluster.
type fakeBackend struct {
	clusterID []byte
	do        func(backendCall)

	mu    sync.Mutex
	calls []backendCall
}

func newFakeBackend() *fakeBackend {
	b := &fakeBackend{clusterID: []byte("0123456789abcdef")}
	b.do = b.record
	return b
}

func (b *fakeBackend) record(w backendCall) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.calls = append(b.calls, w)
}

func (b *fakeBackend) recorded() []backendCall {
	b.mu.Lock()
	defer b.mu.Unlock()
	return append([]backendCall(nil), b.calls...)
}

// waitFor waits until the backend has received n requests, and returns all that it has received.
func (b *fakeBackend) waitFor(t *testing.T, n int) []backendCall {
	t.Helper()
	require.Eventually(t, func() bool { return len(b.recorded()) >= n }, testTimeout, time.Millisecond)
	return b.recorded()
}

func (b *fakeBackend) Welcome(h *kvoncev1.Hello) *kvoncev1.Welcome {
	w := &kvoncev1.Welcome{Code: kvoncev1.Code_OK, Incarnation: b.clusterID, NodeId: "n1"}
	if len(h.GetIncarnation()) > 0 && string(h.GetIncarnation()) != string(b.clusterID) {
		w.Code = kvoncev1.Code_WRONG_CLUSTER
	}
	return w
}

func (b *fakeBackend) Do(c Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	b.do(backendCall{caller: c, request: r, reply: reply})
}

func (b *fakeBackend) Status(context.Context, *kvoncev1.StatusRequest) (*kvoncev1.StatusResponse, error) {
	return &kvoncev1.StatusResponse{NodeId: "n1"}, nil
}

func (b *fakeBackend) ListClients(_ context.Context, r *kvoncev1.ListClientsRequest) (*kvoncev1.ListClientsResponse, error) {
	return &kvoncev1.ListClientsResponse{Clients: []*kvoncev1.ClientInfo{{Id: r.GetAfterId() + 1}}}, nil
}

func (b *fakeBackend) GetSettings(context.Context, *kvoncev1.GetSettingsRequest) (*kvoncev1.GetSettingsResponse, error) {
	return &kvoncev1.GetSettingsResponse{Settings: []*kvoncev1.SettingInfo{{Name: "window"}}}, nil
}

func (b *fakeBackend) TransferLeader(context.Context, *kvoncev1.TransferLeaderRequest) (*kvoncev1.TransferLeaderResponse, error) {
	return nil, status.Error(codes.FailedPrecondition, "not leader")
}

// testServer is a server under test and a client connection to it.
type testServer struct {
	server *Server
	conn   *grpc.ClientConn
}

// serveTest starts a server and stops it when the test ends. The change function adjusts the
// server's limits.
func serveTest(t testing.TB, b Backend, change func(*limits)) *testServer {
	t.Helper()
	s := NewServer(b, ServerOptions{Logger: discardLogger()})
	if change != nil {
		change(&s.limits)
	}
	lis := bufconn.Listen(1 << 16)
	dial := func(ctx context.Context, _ string) (net.Conn, error) { return lis.DialContext(ctx) }
	// Use a static flow-control window. Otherwise gRPC would enlarge the window on a fast
	// connection, even for a client that does not read.
	window := grpc.WithStaticStreamWindowSize(64 << 10)
	return &testServer{server: s, conn: startServer(t, s, lis, "passthrough:test", grpc.WithContextDialer(dial), window)}
}

func startServer(t testing.TB, s *Server, lis net.Listener, target string, options ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	served := make(chan error, 1)
	go func() { served <- s.Serve(lis) }()
	options = append(options,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageBytes), grpc.MaxCallSendMsgSize(2*MaxMessageBytes)))
	conn, err := grpc.NewClient(target, options...)
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, conn.Close())
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		s.GracefulStop(ctx)
		require.NoError(t, <-served)
		require.Zero(t, s.sessionCount())
	})
	return conn
}

// open opens a stream and sends the first frame. It returns the stream and the server's Welcome
// message.
func (s *testServer) open(t testing.TB, first *kvoncev1.SessionRequest) (kvoncev1.KV_SessionClient, *kvoncev1.Welcome) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*testTimeout)
	t.Cleanup(cancel)
	stream, err := kvoncev1.NewKVClient(s.conn).Session(ctx)
	require.NoError(t, err)
	if first != nil {
		require.NoError(t, stream.Send(first))
	}
	frame, err := stream.Recv()
	require.NoError(t, err)
	require.NotNil(t, frame.GetWelcome())
	return stream, frame.GetWelcome()
}

// session opens a stream as a registered client.
func (s *testServer) session(t testing.TB) kvoncev1.KV_SessionClient {
	t.Helper()
	stream, w := s.open(t, &kvoncev1.SessionRequest{Hello: registeredHello()})
	require.Equal(t, kvoncev1.Code_OK, w.GetCode())
	return stream
}

func registeredHello() *kvoncev1.Hello {
	return &kvoncev1.Hello{ClientId: 7, Secret: []byte("sixteen byte key")}
}

func write(tag uint64) *kvoncev1.Request {
	return &kvoncev1.Request{Tag: tag, Kind: &kvoncev1.Request_Write{Write: &kvoncev1.Write{Sequence: tag}}}
}

func writes(tags ...uint64) *kvoncev1.SessionRequest {
	frame := &kvoncev1.SessionRequest{}
	for _, tag := range tags {
		frame.Requests = append(frame.Requests, write(tag))
	}
	return frame
}

// recvResponses receives frames until it has at least n responses.
func recvResponses(t testing.TB, stream kvoncev1.KV_SessionClient, n int) []*kvoncev1.Response {
	t.Helper()
	var all []*kvoncev1.Response
	for len(all) < n {
		frame, err := stream.Recv()
		require.NoError(t, err)
		all = append(all, frame.GetResponses()...)
	}
	return all
}

func requireEnd(t testing.TB, stream kvoncev1.KV_SessionClient, want codes.Code) {
	t.Helper()
	_, err := stream.Recv()
	require.Error(t, err)
	if want == codes.OK {
		require.ErrorIs(t, err, io.EOF)
		return
	}
	require.Equal(t, want, status.Code(err), err.Error())
}

func discardLogger() *slog.Logger { return slog.New(slog.DiscardHandler) }

func (b *fakeBackend) AddMember(context.Context, *kvoncev1.AddMemberRequest) (*kvoncev1.AddMemberResponse, error) {
	return &kvoncev1.AddMemberResponse{}, nil
}

func (b *fakeBackend) PromoteMember(context.Context, *kvoncev1.PromoteMemberRequest) (*kvoncev1.PromoteMemberResponse, error) {
	return &kvoncev1.PromoteMemberResponse{}, nil
}

func (b *fakeBackend) RemoveMember(context.Context, *kvoncev1.RemoveMemberRequest) (*kvoncev1.RemoveMemberResponse, error) {
	return &kvoncev1.RemoveMemberResponse{}, nil
}
