package transport

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// backupBackend is a backend whose backups are written by a test function.
type backupBackend struct {
	*fakeBackend
	save func(context.Context, io.Writer) error
}

func (b backupBackend) SaveSnapshot(ctx context.Context, _ *kvoncev1.SaveSnapshotRequest, w io.Writer) error {
	return b.save(ctx, w)
}

func (s *testServer) save(t *testing.T) kvoncev1.Cluster_SaveSnapshotClient {
	t.Helper()
	stream, err := kvoncev1.NewClusterClient(s.conn).SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{})
	require.NoError(t, err)
	return stream
}

// collect returns the data received from a backup stream, and the stream's error, if any.
func collect(stream kvoncev1.Cluster_SaveSnapshotClient) (data []byte, err error) {
	for {
		piece, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return data, nil
		} else if err != nil {
			return data, err
		}
		data = append(data, piece.GetData()...)
	}
}

func TestBackupIsStreamedInChunks(t *testing.T) {
	s := serveTest(t, backupBackend{newFakeBackend(), func(_ context.Context, w io.Writer) error {
		piece := []byte("one ") // the writer reuses this buffer
		_, err := w.Write(piece)
		copy(piece, "two ")
		_, again := w.Write(piece)
		return errors.Join(err, again)
	}}, nil)
	data, err := collect(s.save(t))
	require.NoError(t, err)
	require.Equal(t, "one two ", string(data))

	_, err = collect(serveTest(t, newFakeBackend(), nil).save(t))
	require.Equal(t, codes.Unimplemented, status.Code(err))
}

// endlessBackup returns a backend that keeps writing a backup until a write fails, and a channel
// that receives the write error.
func endlessBackup() (b Backend, ended chan error) {
	ended = make(chan error, 1)
	return backupBackend{newFakeBackend(), func(_ context.Context, w io.Writer) (err error) {
		for err == nil {
			_, err = w.Write(make([]byte, 1<<16))
		}
		ended <- err
		return err
	}}, ended
}

func TestBackupIsAbortedWhenClientStopsReading(t *testing.T) {
	t.Parallel()
	b, ended := endlessBackup()
	s := serveTest(t, b, func(l *limits) { l.saveTimeout = time.Second })
	stream := s.save(t)
	require.Error(t, <-ended)
	_, err := collect(stream)
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "%v", err)
}

// Stopping the server aborts a backup and stops its writer.
func TestGracefulStopAbortsBackup(t *testing.T) {
	b, ended := endlessBackup()
	s := serveTest(t, b, nil)
	stream := s.save(t)
	_, err := stream.Recv()
	require.NoError(t, err)
	stopped := make(chan struct{})
	go func() { defer close(stopped); s.server.GracefulStop(t.Context()) }()
	_, err = collect(stream)
	require.Equal(t, codes.Unavailable, status.Code(err), "%v", err)
	require.Error(t, <-ended)
	<-stopped
}
