package transport

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// watchBackend is a backend whose watches send frames of size frameBytes indefinitely. If
// frameBytes is 0, the watches send no frames.
type watchBackend struct {
	*fakeBackend
	frameBytes int
	ended      chan error
}

func (b watchBackend) Watch(ctx context.Context, _ *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) (err error) {
	for err == nil && b.frameBytes > 0 {
		err = send(&kvoncev1.WatchResponse{Incarnation: make([]byte, b.frameBytes)})
	}
	if err == nil {
		<-ctx.Done()
		err = ctx.Err()
	}
	b.ended <- err
	return err
}

func (s *testServer) watch(t *testing.T) kvoncev1.KV_WatchClient {
	stream, err := kvoncev1.NewKVClient(s.conn).Watch(t.Context(), &kvoncev1.WatchRequest{})
	require.NoError(t, err)
	first, err := stream.Recv()
	require.NoError(t, err)
	require.Equal(t, kvoncev1.Code_OK, first.GetWelcome().GetCode())
	return stream
}

func endOf(stream kvoncev1.KV_WatchClient) codes.Code {
	for {
		if _, err := stream.Recv(); err != nil {
			return status.Code(err)
		}
	}
}

func TestWatcherThatStopsReadingIsDropped(t *testing.T) {
	b := watchBackend{newFakeBackend(), 1 << 16, make(chan error, 1)}
	stream := serveTest(t, b, func(l *limits) { l.stallTimeout = 200 * time.Millisecond }).watch(t)
	require.Error(t, <-b.ended)
	require.Contains(t, []codes.Code{codes.ResourceExhausted, codes.Unavailable}, endOf(stream))
}

func TestGracefulStopClosesIdleWatch(t *testing.T) {
	b := watchBackend{newFakeBackend(), 0, make(chan error, 1)}
	s := serveTest(t, b, nil)
	stream := s.watch(t)
	s.server.GracefulStop(t.Context())
	require.Equal(t, codes.Unavailable, endOf(stream))
	require.ErrorIs(t, <-b.ended, context.Canceled)
}

// sizesBackend sends one watch frame with each of the given payload sizes.
type sizesBackend struct {
	*fakeBackend
	sizes []int
}

func (b sizesBackend) Watch(_ context.Context, _ *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error {
	for _, size := range b.sizes {
		if err := send(&kvoncev1.WatchResponse{Incarnation: make([]byte, size)}); err != nil {
			return err
		}
	}
	return nil
}

// A watch continues only if gRPC returns each frame's buffers, which depends on their size.
func TestWatchFramesOfEverySizeAreDelivered(t *testing.T) {
	b := sizesBackend{newFakeBackend(), []int{0, 0, 1, 1024, 2045, 2046, 65_531, 65_532, 65_533, 100_000, 0}}
	stream := serveTest(t, b, nil).watch(t)
	for _, size := range b.sizes {
		frame, err := stream.Recv()
		require.NoError(t, err)
		require.Len(t, frame.GetIncarnation(), size)
	}
	_, err := stream.Recv()
	require.ErrorIs(t, err, io.EOF)
}
