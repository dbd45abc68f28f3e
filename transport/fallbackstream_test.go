package transport

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withoutInternals hides the grpc-go methods that are not part of its stable API.
func withoutInternals(s *Server) {
	s.streamOf = func(ctx context.Context) grpc.ServerTransportStream {
		return struct{ grpc.ServerTransportStream }{grpc.ServerTransportStreamFromContext(ctx)}
	}
}

func serveLogged(t *testing.T, change func(*Server)) (*testServer, *lockedbuffer.Buffer) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	b, log := newFakeBackend(), new(lockedbuffer.Buffer)
	b.do = func(w backendCall) { w.ok(1) }
	s := NewServer(b, ServerOptions{Logger: slog.New(slog.NewTextHandler(log, nil))})
	change(s)
	return &testServer{server: s, conn: startServer(t, s, lis, lis.Addr().String())}, log
}

func TestServerWorksWithoutGRPCInternals(t *testing.T) {
	s, log := serveLogged(t, withoutInternals)
	call := &kvoncev1.CallRequest{Hello: registeredHello(), Request: write(7)}
	out, err := kvoncev1.NewKVClient(s.conn).Call(t.Context(), call)
	require.NoError(t, err)
	require.Equal(t, kvoncev1.Code_OK, out.GetResponse().GetCode())
	_, err = kvoncev1.NewClusterClient(s.conn).Status(t.Context(), &kvoncev1.StatusRequest{})
	require.NoError(t, err, "an empty message")
	session := s.session(t)
	for tag := uint64(1); tag <= 3; tag++ {
		require.NoError(t, session.Send(writes(tag)))
		require.Equal(t, tag, recvResponses(t, session, 1)[0].GetTag())
	}
	require.Equal(t, 1, strings.Count(log.String(), fallbackWarning))
}

func TestStalledCallTimesOutWithoutGRPCInternals(t *testing.T) {
	s, _ := serveLogged(t, func(s *Server) {
		withoutInternals(s)
		s.limits.frameTimeout = 50 * time.Millisecond
	})
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	silent, err := s.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, kvoncev1.KV_Call_FullMethodName)
	require.NoError(t, err)
	require.Equal(t, codes.Unavailable, status.Code(silent.RecvMsg(&kvoncev1.CallResponse{})))
}

func TestPinnedGRPCVersionNeedsNoFallback(t *testing.T) {
	s, log := serveLogged(t, func(*Server) {})
	s.session(t)
	require.NotContains(t, log.String(), fallbackWarning, "adapt the rawStream interface to this version of grpc-go")
}
