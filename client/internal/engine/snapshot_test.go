package engine_test

import (
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// backupNode is a fake node that streams a backup by calling save.
type backupNode struct {
	kvoncev1.UnimplementedClusterServer
	save func(grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error
}

func (s *backupNode) SaveSnapshot(_ *kvoncev1.SaveSnapshotRequest, stream grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
	return s.save(stream)
}

// startBackupNodes starts one node for each handler and returns their addresses.
func startBackupNodes(t *testing.T, handlers ...func(grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error) (addresses []string) {
	for _, handler := range handlers {
		port, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		s := grpc.NewServer()
		kvoncev1.RegisterClusterServer(s, &backupNode{save: handler})
		go func() { _ = s.Serve(port) }()
		t.Cleanup(s.Stop)
		addresses = append(addresses, port.Addr().String())
	}
	return addresses
}

func sendChunks(end error, chunks ...string) func(grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
	return func(stream grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
		for _, p := range chunks {
			if err := stream.Send(&kvoncev1.SaveSnapshotResponse{Data: []byte(p)}); err != nil {
				return err
			}
		}
		return end
	}
}

// Snapshot tries the next node if a node does not start the backup. If the backup fails midway, the
// caller gets an error.
func TestSnapshotSkipsUnavailableNodes(t *testing.T) {
	t.Parallel()
	hangs := func(stream grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
		<-stream.Context().Done()
		return stream.Context().Err()
	}
	refuses := sendChunks(status.Error(codes.Unavailable, "starting"))
	broken := status.Error(codes.Internal, "the disk is gone")
	for name, last := range map[string]error{"complete": nil, "fails midway": broken} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k, err := Open(t.Context(), WithEndpoints(startBackupNodes(t, hangs, refuses, sendChunks(last, "one ", "two"))...))
			require.NoError(t, err)
			s, err := k.Snapshot(testCtx(t))
			require.NoError(t, err)
			data, err := io.ReadAll(s)
			require.Equal(t, "one two", string(data))
			if last != nil {
				require.ErrorContains(t, err, "the disk is gone")
			} else {
				require.NoError(t, err)
			}
			require.NoError(t, s.Close())
			_, err = k.Snapshot(testCtx(t), KeysOnly())
			require.ErrorIs(t, err, ErrInvalid)
			require.NoError(t, k.Close(t.Context()))
		})
	}
}
