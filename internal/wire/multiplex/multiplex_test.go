package multiplex

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// peer is a server whose SendArchive method passes each chunk to a function supplied by the test.
type peer struct {
	kvoncev1.UnimplementedPeerServer
	handle func(context.Context, []byte) ([]byte, error)

	server   *grpc.Server
	listener atomic.Pointer[bufconn.Listener]
	client   kvoncev1.PeerClient
	// The handled field counts all calls. The ordinary field counts the calls that did not use the
	// stream.
	handled, ordinary atomic.Int64
}

func (p *peer) SendArchive(ctx context.Context, r *kvoncev1.SendArchiveRequest) (*kvoncev1.SendArchiveResponse, error) {
	p.handled.Add(1)
	if string(r.GetChunk()) == "ping" {
		return &kvoncev1.SendArchiveResponse{}, nil
	}
	out, err := p.handle(ctx, r.GetChunk())
	return &kvoncev1.SendArchiveResponse{Progress: out}, err
}

func (p *peer) start(t *testing.T, multiplexed bool) {
	count := func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
		p.ordinary.Add(1)
		return h(ctx, r)
	}
	server, listener := grpc.NewServer(grpc.UnaryInterceptor(count), grpc.WaitForHandlers(true)), bufconn.Listen(1<<20)
	kvoncev1.RegisterPeerServer(server, p)
	if multiplexed {
		Register(server, &kvoncev1.Peer_ServiceDesc, p)
	}
	p.server = server
	p.listener.Store(listener)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
}

func (p *peer) call(ctx context.Context, request string) (string, error) {
	out, err := p.client.SendArchive(ctx, &kvoncev1.SendArchiveRequest{Chunk: []byte(request)})
	return string(out.GetProgress()), err
}

// warmUp makes the call that opens the stream, and resets the counters.
func (p *peer) warmUp(t *testing.T) {
	_, err := p.call(t.Context(), "ping")
	require.NoError(t, err)
	synctest.Wait()
	p.handled.Store(0)
	p.ordinary.Store(0)
}

func newPeer(t *testing.T, multiplexed bool, handle func(context.Context, []byte) ([]byte, error)) *peer {
	p := &peer{handle: handle}
	p.start(t, multiplexed)
	conn, err := grpc.NewClient("passthrough:///peer", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return p.listener.Load().DialContext(ctx) }))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	p.client = kvoncev1.NewPeerClient(New(conn))
	p.warmUp(t)
	return p
}

func echo(_ context.Context, request []byte) ([]byte, error) { return request, nil }

func hang(ctx context.Context, request []byte) ([]byte, error) {
	if string(request) == "hang" {
		<-ctx.Done()
	}
	return request, nil
}

func TestEachCallGetsItsOwnResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const calls = 3 * maxRunning
		// Together, the responses far exceed gRPC's limit for one message.
		inflate := func(request []byte) []byte { return bytes.Repeat(request, 2000) }
		p := newPeer(t, true, func(_ context.Context, request []byte) ([]byte, error) {
			time.Sleep(time.Second)
			return inflate(request), nil
		})
		var wg sync.WaitGroup
		for i := range calls {
			wg.Go(func() {
				response, err := p.call(t.Context(), fmt.Sprint(i))
				assert.NoError(t, err)
				assert.True(t, response == string(inflate(fmt.Append(nil, i))), "call %d", i)
			})
		}
		synctest.Wait()
		require.EqualValues(t, maxRunning, p.handled.Load(), "the server bounds its handlers")
		wg.Wait()
		require.EqualValues(t, calls, p.handled.Load())
		require.Zero(t, p.ordinary.Load())
	})
}

func TestSlowCallDoesNotDelayOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPeer(t, true, hang)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		slow := make(chan error, 1)
		go func() { _, err := p.call(ctx, "hang"); slow <- err }()
		synctest.Wait()
		response, err := p.call(t.Context(), "quick")
		require.NoError(t, err)
		require.Equal(t, "quick", response)
		require.Empty(t, slow)
		require.Equal(t, codes.DeadlineExceeded, status.Code(<-slow))

		_, err = p.call(ctx, "too late")
		require.Equal(t, codes.DeadlineExceeded, status.Code(err))
		synctest.Wait()
		require.EqualValues(t, 2, p.handled.Load(), "an expired call is not sent")
	})
}

func TestErrorsAffectOnlyTheirCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPeer(t, true, func(context.Context, []byte) ([]byte, error) {
			return nil, status.Error(codes.FailedPrecondition, "invalid \xff text")
		})
		_, err := p.call(t.Context(), "x")
		require.ErrorIs(t, err, status.Error(codes.FailedPrecondition, "invalid ? text"))
		_, err = p.client.Clock(t.Context(), &kvoncev1.ClockRequest{})
		require.Equal(t, codes.Unimplemented, status.Code(err))
		_, err = p.call(t.Context(), "ping")
		require.NoError(t, err)
		require.Zero(t, p.ordinary.Load(), "the stream survived")
	})
}

func TestLostCallIsNotRepeatedAndTheStreamReopens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPeer(t, true, func(ctx context.Context, _ []byte) ([]byte, error) {
			<-ctx.Done()
			time.Sleep(time.Second)
			return nil, nil
		})
		lost := make(chan error)
		go func() { _, err := p.call(t.Context(), "x"); lost <- err }()
		synctest.Wait()
		old, begin := p.server, time.Now()
		p.start(t, true)
		old.Stop()
		require.Equal(t, time.Second, time.Since(begin), "Stop waits for the handler")
		require.Equal(t, codes.Unavailable, status.Code(<-lost))
		time.Sleep(reopenInterval)
		require.EqualValues(t, 1, p.handled.Load())

		p.warmUp(t)
		_, err := p.call(t.Context(), "ping")
		require.NoError(t, err)
		require.Zero(t, p.ordinary.Load())
	})
}

// Callers treat some status codes as proof that a call did not run, so a failed stream must not
// pass its own status code on to them.
func TestStreamFailureIsNotReportedAsRejectedCall(t *testing.T) {
	s := newStream()
	s.fail(status.Error(codes.FailedPrecondition, "stream"))
	_, err := s.call(t.Context(), "method", nil)
	require.Equal(t, codes.Unavailable, status.Code(err))
}

func TestOlderServerGetsOrdinaryCallsUntilItIsUpgraded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPeer(t, false, echo)
		for range 3 {
			response, err := p.call(t.Context(), "x")
			require.NoError(t, err)
			require.Equal(t, "x", response)
			time.Sleep(reopenInterval)
		}
		require.EqualValues(t, 3, p.ordinary.Load())

		p.server.Stop()
		p.start(t, true)
		synctest.Wait()
		p.warmUp(t)
		_, err := p.call(t.Context(), "x")
		require.NoError(t, err)
		require.Zero(t, p.ordinary.Load())
	})
}

func TestLargeRequestBypassesTheStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPeer(t, true, echo)
		response, err := p.call(t.Context(), string(make([]byte, maxRequestBytes)))
		require.NoError(t, err)
		require.Len(t, response, maxRequestBytes)
		require.EqualValues(t, 1, p.ordinary.Load())
	})
}
