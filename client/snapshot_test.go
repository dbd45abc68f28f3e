package client

import (
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// saver is a node that sends a backup as a test says.
type saver struct {
	kvoncev1.UnimplementedClusterServer
	save func(grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error
}

func (s *saver) SaveSnapshot(_ *kvoncev1.SaveSnapshotRequest, stream grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
	return s.save(stream)
}

// savers starts a node for each way, and returns where they are.
func savers(t *testing.T, ways ...func(grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error) (addresses []string) {
	for _, way := range ways {
		port, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		s := grpc.NewServer()
		kvoncev1.RegisterClusterServer(s, &saver{save: way})
		go func() { _ = s.Serve(port) }()
		t.Cleanup(s.Stop)
		addresses = append(addresses, port.Addr().String())
	}
	return addresses
}

func sends(end error, pieces ...string) func(grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
	return func(stream grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
		for _, p := range pieces {
			if err := stream.Send(&kvoncev1.SaveSnapshotResponse{Data: []byte(p)}); err != nil {
				return err
			}
		}
		return end
	}
}

// The next node is asked when one doesn't begin. What breaks off in the middle is an error.
func TestSnapshotComesFromANodeThatHasOne(t *testing.T) {
	hangs := func(stream grpc.ServerStreamingServer[kvoncev1.SaveSnapshotResponse]) error {
		<-stream.Context().Done()
		return stream.Context().Err()
	}
	refuses := sends(status.Error(codes.Unavailable, "starting"))
	broken := status.Error(codes.Internal, "the disk is gone")
	for _, c := range []struct {
		last error
		want string
	}{{nil, "one two"}, {broken, "one two"}} {
		k, err := Open(t.Context(), WithEndpoints(savers(t, hangs, refuses, sends(c.last, "one ", "two"))...))
		require.NoError(t, err)
		s, err := k.Snapshot(soon(t))
		require.NoError(t, err)
		data, err := io.ReadAll(s)
		require.Equal(t, c.want, string(data))
		if c.last != nil {
			require.ErrorContains(t, err, "the disk is gone")
		} else {
			require.NoError(t, err)
		}
		require.NoError(t, s.Close())
		_, err = k.Snapshot(soon(t), KeysOnly())
		require.ErrorIs(t, err, ErrInvalid)
		require.NoError(t, k.Close(t.Context()))
	}
}
