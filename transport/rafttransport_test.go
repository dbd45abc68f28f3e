package transport

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// raftTransports returns Raft network transports on two stream layers. The near transport dials,
// and the far transport accepts.
func raftTransports(t *testing.T, o StreamOptions) (near, far *raft.NetworkTransport, to raft.ServerAddress) {
	t.Helper()
	a, b := runLayer(t, &fakeHellos{id: "a"}, StreamOptions{}), runLayer(t, &fakeHellos{id: "b"}, o)
	b.Open()
	network := func(l layer) *raft.NetworkTransport {
		n := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: l.StreamLayer, MaxPool: 3, MaxRPCsInFlight: 1, Timeout: testTimeout, Logger: hclog.NewNullLogger(),
		})
		t.Cleanup(func() { require.NoError(t, n.Close()) })
		return n
	}
	return network(a), network(b), raft.ServerAddress(b.port)
}

func TestRaftTransportWorksOverStreamLayer(t *testing.T) {
	near, far, to := raftTransports(t, StreamOptions{})
	go func() {
		for range 10 {
			rpc := <-far.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{Success: true, LastLog: rpc.Command.(*raft.AppendEntriesRequest).PrevLogEntry}, nil)
		}
	}()
	for i := range uint64(10) {
		request := &raft.AppendEntriesRequest{PrevLogEntry: i + 1, RPCHeader: raft.RPCHeader{Addr: []byte("a")}}
		var response raft.AppendEntriesResponse
		require.NoError(t, near.AppendEntries("b", to, request, &response))
		require.Equal(t, i+1, response.LastLog)
	}
}

// If a sender hangs in the middle of a snapshot, the read timeout unblocks the receiver's main
// loop.
func TestStalledSnapshotSenderTimesOut(t *testing.T) {
	t.Parallel()
	near, far, to := raftTransports(t, StreamOptions{ReadTimeout: time.Second})
	frozen, unfreeze := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		request := &raft.InstallSnapshotRequest{Size: 1 << 20, RPCHeader: raft.RPCHeader{Addr: []byte("a")}}
		sent <- near.InstallSnapshot("b", to, request, new(raft.InstallSnapshotResponse), frozen)
	}()
	rpc := <-far.Consumer()
	_, err := io.Copy(io.Discard, rpc.Reader)
	var timeout net.Error
	require.ErrorAs(t, err, &timeout)
	require.True(t, timeout.Timeout())
	rpc.Respond(&raft.InstallSnapshotResponse{}, err)
	require.NoError(t, unfreeze.CloseWithError(io.ErrUnexpectedEOF))
	require.Error(t, <-sent)
}

// Closing the transport must unblock a snapshot receiver immediately. Otherwise Raft could not shut
// down.
func TestCloseUnblocksSnapshotReceiver(t *testing.T) {
	near, far, to := raftTransports(t, StreamOptions{ReadTimeout: time.Hour})
	frozen, unfreeze := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		request := &raft.InstallSnapshotRequest{Size: 1 << 20, RPCHeader: raft.RPCHeader{Addr: []byte("a")}}
		sent <- near.InstallSnapshot("b", to, request, new(raft.InstallSnapshotResponse), frozen)
	}()
	rpc := <-far.Consumer()
	require.NoError(t, far.Close())
	_, err := io.Copy(io.Discard, rpc.Reader)
	require.Error(t, err)
	rpc.Respond(&raft.InstallSnapshotResponse{}, err)
	require.NoError(t, unfreeze.CloseWithError(io.ErrUnexpectedEOF))
	require.Error(t, <-sent)
}
