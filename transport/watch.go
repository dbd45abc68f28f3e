package transport

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// WatchServer is an optional Backend interface that serves watches.
type WatchServer interface {
	// Watch calls the send function with each frame until the watch ends, and returns promptly when
	// the context is cancelled. It reports its own failures in a final frame, and returns an error
	// only if the send function fails or the context is done. The send function must not retain a
	// frame.
	Watch(ctx context.Context, r *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error
}

var errStalledWatch = status.Error(codes.ResourceExhausted, "watch closed: the client stopped reading")

// Watch implements the KV service. A blocked send can be interrupted only by returning from the
// handler, so frames are sent from a separate goroutine.
func (k kvService) Watch(r *kvoncev1.WatchRequest, stream grpc.ServerStreamingServer[kvoncev1.WatchResponse]) error {
	backend, ok := k.server.backend.(WatchServer)
	if !ok {
		return k.UnimplementedKVServer.Watch(r, stream)
	}
	_, welcome := k.server.greet(stream.Context(), r.GetHello())
	if err := stream.Send(&kvoncev1.WatchResponse{Welcome: welcome}); err != nil || welcome.GetCode() != kvoncev1.Code_OK {
		return err
	}
	readerOf(stream.Context()).close() // Release the request's memory now, because a watch can last for months.
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	stall := newStallWatch(k.server.limits.stallTimeout, func() bool { cancel(errStalledWatch); return true })
	defer stall.stop()
	ended := make(chan error, 1)
	k.server.streams.Go(func() {
		ended <- backend.Watch(ctx, r, func(frame *kvoncev1.WatchResponse) error {
			if err := checkTLSPolicy(ctx); err != nil {
				return err
			}
			stall.start()
			defer stall.stop()
			return stream.Send(frame)
		})
	})
	select {
	case err := <-ended:
		if ctx.Err() == nil {
			return err
		}
	case <-ctx.Done():
	}
	switch {
	case errors.Is(context.Cause(ctx), errStalledWatch):
		return errStalledWatch
	case k.server.isDraining():
		return status.Error(codes.Unavailable, "the node is shutting down")
	}
	return status.FromContextError(ctx.Err()).Err()
}
