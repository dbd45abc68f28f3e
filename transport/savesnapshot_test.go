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

// saving is a backend whose backups a test writes.
type saving struct {
	*scripted
	save func(context.Context, io.Writer) error
}

func (b saving) SaveSnapshot(ctx context.Context, _ *kvoncev1.SaveSnapshotRequest, w io.Writer) error {
	return b.save(ctx, w)
}

func (s *service) save(t *testing.T) kvoncev1.Cluster_SaveSnapshotClient {
	t.Helper()
	stream, err := kvoncev1.NewClusterClient(s.conn).SaveSnapshot(t.Context(), &kvoncev1.SaveSnapshotRequest{})
	require.NoError(t, err)
	return stream
}

// collect returns what came of a backup, and how it ended.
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

func TestBackupComesInPieces(t *testing.T) {
	s := serveTest(t, saving{newScripted(), func(_ context.Context, w io.Writer) error {
		piece := []byte("one ") // which its writer uses again
		_, err := w.Write(piece)
		copy(piece, "two ")
		_, again := w.Write(piece)
		return errors.Join(err, again)
	}}, nil)
	data, err := collect(s.save(t))
	require.NoError(t, err)
	require.Equal(t, "one two ", string(data))

	_, err = collect(serveTest(t, newScripted(), nil).save(t))
	require.Equal(t, codes.Unimplemented, status.Code(err))
}

// endless is a backend whose backups never end by themselves. It tells why its writer ended.
func endless() (b Backend, ended chan error) {
	ended = make(chan error, 1)
	return saving{newScripted(), func(_ context.Context, w io.Writer) (err error) {
		for err == nil {
			_, err = w.Write(make([]byte, 1<<16))
		}
		ended <- err
		return err
	}}, ended
}

func TestCallerWhoTakesNothingEndsItsBackup(t *testing.T) {
	b, ended := endless()
	s := serveTest(t, b, func(l *limits) { l.saveTimeout = time.Second })
	stream := s.save(t)
	require.Error(t, <-ended)
	_, err := collect(stream)
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "%v", err)
}

// A backup ends with the server, and so does its writer.
func TestStopEndsABackup(t *testing.T) {
	b, ended := endless()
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
