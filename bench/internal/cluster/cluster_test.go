package cluster

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// fakeEtcdMember reports a fixed leader, and counts the writes that it receives.
type fakeEtcdMember struct {
	etcdserverpb.UnimplementedKVServer
	etcdserverpb.UnimplementedMaintenanceServer
	id, leaderID uint64
	writes       atomic.Int64
}

func (m *fakeEtcdMember) Status(context.Context, *etcdserverpb.StatusRequest) (*etcdserverpb.StatusResponse, error) {
	header := &etcdserverpb.ResponseHeader{MemberId: m.id}
	return &etcdserverpb.StatusResponse{Header: header, Leader: m.leaderID}, nil
}

func (m *fakeEtcdMember) Put(context.Context, *etcdserverpb.PutRequest) (*etcdserverpb.PutResponse, error) {
	m.writes.Add(1)
	return &etcdserverpb.PutResponse{}, nil
}

// serve serves the member until the test ends, and returns its endpoint.
func (m *fakeEtcdMember) serve(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	etcdserverpb.RegisterKVServer(server, m)
	etcdserverpb.RegisterMaintenanceServer(server, m)
	go func() { _ = server.Serve(listener) }() // a failure shows in the client's calls
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

// By default, etcd's client rotates among its endpoints. A write through a follower is slower,
// which would favor kvonce in the comparison.
func TestEtcdClientsWriteOnlyToTheLeader(t *testing.T) {
	const writes = 100
	members := []*fakeEtcdMember{{id: 1, leaderID: 2}, {id: 2, leaderID: 2}, {id: 3, leaderID: 2}}
	c := &Cluster{}
	for _, member := range members {
		c.Nodes = append(c.Nodes, &Process{})
		c.Endpoints = append(c.Endpoints, member.serve(t))
	}
	for range SharedClients {
		client, err := openEtcd(c.Endpoints, nil, "")
		require.NoError(t, err)
		t.Cleanup(client.Close)
		c.Clients = append(c.Clients, client)
	}
	write := func() {
		for i := range int64(writes) {
			require.NoError(t, c.Put(t.Context(), i))
		}
	}

	write() // As in the benchmark, the clients already have connections to the followers.
	leader := members[1]
	leader.writes.Store(0)
	require.NoError(t, c.DirectToLeader(t.Context(), c.Clients...))
	write()

	require.EqualValues(t, writes, leader.writes.Load())
}

func TestOnlyPeersUseThePeerOffset(t *testing.T) {
	c := Config{Size: Replicas, FirstPort: 100, PeerOffset: 100}
	require.Subset(t, kvonceFlags(c, 0), []string{
		"--listen-raft=127.0.0.1:101", "--advertise-raft=127.0.0.1:201",
		"--initial-cluster=n0=127.0.0.1:201,n1=127.0.0.1:211,n2=127.0.0.1:221",
	})
	require.Subset(t, etcdFlags(c, 0), []string{
		"--listen-peer-urls=http://127.0.0.1:101", "--initial-advertise-peer-urls=http://127.0.0.1:201",
		"--advertise-client-urls=http://127.0.0.1:100",
	})
}

func TestFailedStartShowsTheLogsAndRemovesTheData(t *testing.T) {
	config := Config{System: Kvonce, Bin: t.TempDir(), Dir: filepath.Join(t.TempDir(), "data"), FirstPort: freeport.Block(t)}
	script := "#!/bin/sh\necho the disk is full\nexit 1\n"
	require.NoError(t, os.WriteFile(Kvonce.Server.Path(config.Bin), []byte(script), 0o700))

	_, err := Start(t.Context(), config)

	require.ErrorContains(t, err, "exited unexpectedly")
	require.ErrorContains(t, err, "the disk is full")
	require.NoDirExists(t, config.Dir)
}
