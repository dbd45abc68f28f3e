package transport

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestUnaryCallValidatesAndExecutesRequest(t *testing.T) {
	b := newFakeBackend()
	b.do = func(w backendCall) { w.ok(1) }
	s := serveTest(t, b, nil)
	kv := kvoncev1.NewKVClient(s.conn)

	tests := []struct {
		name    string
		call    *kvoncev1.CallRequest
		welcome kvoncev1.Code
		code    kvoncev1.Code
	}{
		{"write", &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(3)}, kvoncev1.Code_OK, kvoncev1.Code_OK},
		{"write without client ID", &kvoncev1.CallRequest{Request: write(3)}, kvoncev1.Code_OK, kvoncev1.Code_INVALID_ARGUMENT},
		{"no hello", &kvoncev1.CallRequest{Request: &kvoncev1.Request{Tag: 3, Kind: &kvoncev1.Request_Read{}}}, kvoncev1.Code_OK, kvoncev1.Code_OK},
		{"no request", &kvoncev1.CallRequest{}, kvoncev1.Code_OK, kvoncev1.Code_INVALID_ARGUMENT},
		{"unknown kind", &kvoncev1.CallRequest{Request: futureRequest()}, kvoncev1.Code_OK, kvoncev1.Code_UNKNOWN_COMMAND},
		{"bad hello", &kvoncev1.CallRequest{Hello: &kvoncev1.Hello{ClientId: 1}, Request: write(3)}, kvoncev1.Code_INVALID_ARGUMENT, 0},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := kv.Call(t.Context(), tt.call)
			require.NoError(t, err)
			require.Equal(t, tt.welcome, got.GetWelcome().GetCode())
			require.Equal(t, tt.code, got.GetResponse().GetCode())
			if tt.welcome == kvoncev1.Code_OK {
				require.Equal(t, tt.call.GetRequest().GetTag(), got.GetResponse().GetTag())
			}
		})
	}
}

// futureRequest returns a request of a kind that a later version of the protocol could define.
func futureRequest() *kvoncev1.Request {
	r := &kvoncev1.Request{Tag: 3}
	tag := protowire.AppendTag(nil, 1000, protowire.BytesType)
	r.ProtoReflect().SetUnknown(protowire.AppendBytes(tag, nil))
	return r
}

// If a call's context is cancelled before the backend responds, the call returns the context's
// status and the late response is dropped.
func TestCallReturnsWhenContextIsCancelled(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	ctx, cancel := context.WithCancel(t.Context())
	failed := make(chan error, 1)
	go func() {
		_, err := kvoncev1.NewKVClient(s.conn).Call(ctx, &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(1)})
		failed <- err
	}()
	w := b.waitFor(t, 1)[0]
	cancel()
	require.Equal(t, codes.Canceled, status.Code(<-failed))
	w.ok(1)
	w.ok(1)
}

func TestClusterServiceDelegatesToBackend(t *testing.T) {
	s := serveTest(t, newFakeBackend(), nil)
	c := kvoncev1.NewClusterClient(s.conn)
	st, err := c.Status(t.Context(), &kvoncev1.StatusRequest{})
	require.NoError(t, err)
	require.Equal(t, "n1", st.GetNodeId())
	cl, err := c.ListClients(t.Context(), &kvoncev1.ListClientsRequest{AfterId: 4})
	require.NoError(t, err)
	require.EqualValues(t, 5, cl.GetClients()[0].GetId())
	se, err := c.GetSettings(t.Context(), &kvoncev1.GetSettingsRequest{})
	require.NoError(t, err)
	require.Equal(t, "window", se.GetSettings()[0].GetName())
	_, err = c.TransferLeader(t.Context(), &kvoncev1.TransferLeaderRequest{})
	require.Equal(t, codes.FailedPrecondition, status.Code(err))
}

func TestHealthServiceReportsServingStatus(t *testing.T) {
	s := serveTest(t, newFakeBackend(), nil)
	h := healthv1.NewHealthClient(s.conn)
	for _, serving := range []bool{false, true, false} {
		s.server.SetServing(serving)
		want := healthv1.HealthCheckResponse_NOT_SERVING
		if serving {
			want = healthv1.HealthCheckResponse_SERVING
		}
		for _, service := range []string{"", "kvonce.v1.KV"} {
			got, err := h.Check(t.Context(), &healthv1.HealthCheckRequest{Service: service})
			require.NoError(t, err)
			require.Equal(t, want, got.GetStatus())
		}
	}
}

func TestReflectionIsEnabled(t *testing.T) {
	s := serveTest(t, newFakeBackend(), nil)
	stream, err := reflectionv1.NewServerReflectionClient(s.conn).ServerReflectionInfo(t.Context())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&reflectionv1.ServerReflectionRequest{
		MessageRequest: &reflectionv1.ServerReflectionRequest_ListServices{},
	}))
	got, err := stream.Recv()
	require.NoError(t, err)
	var names []string
	for _, service := range got.GetListServicesResponse().GetService() {
		names = append(names, service.GetName())
	}
	require.Contains(t, names, "kvonce.v1.KV")
	require.Contains(t, names, "kvonce.v1.Cluster")
	require.NoError(t, stream.CloseSend())
}

// A graceful stop rejects new requests, waits for requests in flight, and is not delayed by a
// health watch.
func TestGracefulStopDrainsRequestsInFlight(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	watch, err := healthv1.NewHealthClient(s.conn).Watch(t.Context(), &healthv1.HealthCheckRequest{})
	require.NoError(t, err)
	_, err = watch.Recv()
	require.NoError(t, err)
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1)))
	w := b.waitFor(t, 1)[0]

	stopped := make(chan struct{})
	go func() { defer close(stopped); s.server.GracefulStop(t.Context()) }()
	require.Eventually(t, s.server.isDraining, testTimeout, time.Millisecond)
	require.NoError(t, stream.Send(writes(2)))
	r := recvResponses(t, stream, 1)[0]
	require.EqualValues(t, 2, r.GetTag())
	require.Equal(t, kvoncev1.Code_SHUTTING_DOWN, r.GetCode())
	require.Equal(t, kvoncev1.Outcome_REFUSED, r.GetOutcome())

	w.ok(1)
	require.EqualValues(t, 1, recvResponses(t, stream, 1)[0].GetTag())
	requireEnd(t, stream, codes.OK)
	<-stopped
}

// If a request never gets a response, GracefulStop waits only until the context passed to
// GracefulStop expires.
func TestGracefulStopReturnsWhenContextExpires(t *testing.T) {
	b := newFakeBackend()
	s := serveTest(t, b, nil)
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1)))
	b.waitFor(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	s.server.GracefulStop(ctx)
	require.Zero(t, s.server.sessionCount())
	requireEnd(t, stream, codes.Unavailable)
}

// Connections that never send data do not affect other clients.
func TestIdleConnectionsDoNotBlockOtherClients(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	b := newFakeBackend()
	b.do = func(w backendCall) { w.ok(1) }
	server := NewServer(b, ServerOptions{Logger: discardLogger()})
	for range 300 {
		c, err := net.Dial("tcp", lis.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
	}
	s := &testServer{server: server, conn: startServer(t, server, lis, lis.Addr().String())}
	stream := s.session(t)
	require.NoError(t, stream.Send(writes(1)))
	recvResponses(t, stream, 1)
	require.NoError(t, stream.CloseSend())
	requireEnd(t, stream, codes.OK)
}

// A connection that never started its HTTP/2 handshake does not delay a graceful stop.
func TestIdleConnectionDoesNotDelayStop(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := NewServer(newFakeBackend(), ServerOptions{Logger: discardLogger()})
	startServer(t, server, lis, lis.Addr().String())
	c, err := net.Dial("tcp", lis.Addr().String())
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	accepted := func() bool {
		server.conns.mu.Lock()
		defer server.conns.mu.Unlock()
		return len(server.conns.conns) == 1
	}
	require.Eventually(t, accepted, testTimeout, time.Millisecond)
	begin := time.Now()
	server.GracefulStop(t.Context())
	require.Less(t, time.Since(begin), connectionTimeout)
	require.False(t, accepted())
}

func TestDrainClosesConnectionWithQueuedHandshake(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer lis.Close()
	client, err := net.Dial("tcp", lis.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	conns := newClientConns()
	c, err := clientListener{new(budget.Connections).Listen(lis, 1), conns}.Accept()
	require.NoError(t, err)
	_, err = client.Write([]byte("hello"))
	require.NoError(t, err)
	_, err = c.Read(make([]byte, 1))
	require.NoError(t, err)
	conns.drain()
	require.Empty(t, conns.conns)
}

func TestFullServerServesOperatorsAndRejectsApplications(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	backend := newFakeBackend()
	backend.do = func(w backendCall) { w.ok(16) }
	server := NewServer(backend, ServerOptions{Logger: discardLogger(), MaxConnections: 1})
	first := startServer(t, server, lis, lis.Addr().String())
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	session, err := kvoncev1.NewKVClient(first).Session(ctx)
	require.NoError(t, err)
	require.NoError(t, session.Send(&kvoncev1.SessionRequest{Hello: &kvoncev1.Hello{}}))
	_, err = session.Recv()
	require.NoError(t, err)

	second, err := grpc.NewClient(lis.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer second.Close()
	_, err = kvoncev1.NewClusterClient(second).Status(ctx, &kvoncev1.StatusRequest{})
	require.NoError(t, err)
	register := func() kvoncev1.Code {
		request := &kvoncev1.Request{Kind: &kvoncev1.Request_Register{Register: &kvoncev1.Register{}}}
		out, _ := kvoncev1.NewKVClient(second).Call(ctx, &kvoncev1.CallRequest{Request: request})
		return out.GetResponse().GetCode()
	}
	require.Equal(t, kvoncev1.Code_BUSY, register())

	server.pools.ClientConnections.Listen(lis, 2) // frees a slot
	require.Equal(t, kvoncev1.Code_OK, register())
}

// BenchmarkSession measures the throughput of small requests on one session, with different numbers
// of requests per frame.
func BenchmarkSession(b *testing.B) {
	for _, size := range []int{1, 16, 256} {
		b.Run(fmt.Sprintf("frame=%d", size), func(b *testing.B) {
			backend := newFakeBackend()
			backend.do = func(w backendCall) { w.ok(16) }
			s := serveTest(b, backend, nil)
			stream := s.session(b)
			b.ReportAllocs()
			b.ResetTimer()
			go sendFrames(b, stream, b.N, size)
			recvResponses(b, stream, b.N)
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "requests/s")
			b.StopTimer()
			requireEnd(b, stream, codes.OK)
		})
	}
}

func sendFrames(b *testing.B, stream kvoncev1.KV_SessionClient, n, size int) {
	for tag := 0; tag < n; {
		frame := &kvoncev1.SessionRequest{}
		for ; tag < n && len(frame.Requests) < size; tag++ {
			frame.Requests = append(frame.Requests, write(uint64(tag)))
		}
		if err := stream.Send(frame); err != nil {
			b.Error(err)
			return
		}
	}
	if err := stream.CloseSend(); err != nil {
		b.Error(err)
	}
}
