package transport

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// SnapshotSaver is an optional Backend interface that provides backups.
type SnapshotSaver interface {
	// SaveSnapshot writes a backup and returns promptly when the context is cancelled. An error
	// before the first byte should be a gRPC status.
	SaveSnapshot(context.Context, *kvoncev1.SaveSnapshotRequest, io.Writer) error
}

var errStalledSave = status.Error(codes.ResourceExhausted, "backup aborted: the client stopped reading")

// SaveSnapshot implements the Cluster service. A blocked send can be interrupted only by returning
// from the handler, so the backup is written in a separate goroutine.
func (c clusterService) SaveSnapshot(r *kvoncev1.SaveSnapshotRequest, stream grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
	saver, ok := c.backend.(SnapshotSaver)
	if !ok {
		return c.UnimplementedClusterServer.SaveSnapshot(r, stream)
	}
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	stall := newStallWatch(c.server.limits.saveTimeout, func() bool { cancel(errStalledSave); return true })
	defer stall.stop()
	saved := make(chan error, 1)
	c.server.streams.Go(func() { saved <- saver.SaveSnapshot(ctx, r, chunkWriter{ctx, stream, stall}) })
	select {
	case err := <-saved:
		return err
	case <-ctx.Done():
	}
	switch {
	case errors.Is(context.Cause(ctx), errStalledSave):
		return errStalledSave
	case c.server.isDraining():
		return status.Error(codes.Unavailable, "the node is shutting down")
	}
	return status.FromContextError(ctx.Err()).Err()
}

// chunkWriter sends each write as one chunk of a backup.
type chunkWriter struct {
	ctx    context.Context
	stream grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]
	stall  *stallWatch
}

// Write implements io.Writer.
func (p chunkWriter) Write(b []byte) (int, error) {
	if err := p.ctx.Err(); err != nil {
		return 0, err
	}
	p.stall.start()
	defer p.stall.stop()
	if err := p.stream.Send(&kvoncev1.SaveSnapshotResponse{Data: b}); err != nil {
		return 0, err
	}
	return len(b), nil
}
