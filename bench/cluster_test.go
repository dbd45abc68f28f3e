package main

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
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
	c := &cluster{}
	for _, member := range members {
		c.nodes = append(c.nodes, &node{})
		c.endpoints = append(c.endpoints, member.serve(t))
	}
	for range clients {
		client, err := openEtcd(c.endpoints, nil)
		require.NoError(t, err)
		t.Cleanup(client.close)
		c.clients = append(c.clients, client)
	}
	write := func() {
		for i := range int64(writes) {
			require.NoError(t, c.put(t.Context(), i))
		}
	}

	write() // As in the benchmark, the clients already have connections to the followers.
	leader := members[1]
	leader.writes.Store(0)
	require.NoError(t, c.directToLeader(t.Context(), c.clients...))
	write()

	require.EqualValues(t, writes, leader.writes.Load())
}
