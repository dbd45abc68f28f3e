package main

import (
	"context"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

func TestConnectionRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"stopped node or wrong port": func(_ *testing.T, s *site) {
			h := s.founders(1)[0]
			s.fails(exitUnavailable, "connection refused", "get k")
			h.start("")
			s.works("put k v")
			s.fails(exitUnavailable, "no connection", "get k --endpoints "+h.http)
			s.works("get k --endpoints " + h.client)
		},
		"listener on another address": func(_ *testing.T, s *site) {
			h := s.cluster(1, "")[0]
			// 127.0.0.2 stands for the address that other hosts use.
			outside := strings.NewReplacer("127.0.0.1", "127.0.0.2")
			h.client, h.http = outside.Replace(h.client), outside.Replace(h.http)
			s.fails(exitUnavailable, "connection refused", "put k v --endpoints "+h.client)
			h.start("")
			s.works("put k v --endpoints " + h.client)
			h.responds(http.StatusOK, "v", http.MethodGet, "/v1/kv/k", "")
		},
		"unreachable advertised address": testUnreachableClientAddress,
		"tunnel":                         testTunnel,
		"connection limit":               testConnectionLimit,
		"foreign host": func(_ *testing.T, s *site) {
			h := s.cluster(1, "")[0]
			h.responds(http.StatusMisdirectedRequest, s.documented("FOREIGN_HOST"), http.MethodPut, "/v1/kv/k", "v", "Host", "kvonce.test")
			h.responds(http.StatusNoContent, "", http.MethodPut, "/v1/kv/k", "v", "Host", "localhost")
		},
		"journal of another cluster": func(t *testing.T, s *site) {
			other := &site{t: t, dir: clustertest.TempDir(t), lastPort: s.lastPort}
			other.cluster(1, "")
			const command = "incr counter --journal @journal"
			elsewhere := command + " --endpoints " + other.endpoints[0]
			s.interruptWrite(command)
			s.fails(exitUnknown, "another cluster", elsewhere)
			require.Equal(t, "1\n", s.works(command))
			s.fails(exitUnknown, "WRONG_CLUSTER", elsewhere)
			require.Equal(t, "1\n", s.works(command))
		},
	})
}

func testUnreachableClientAddress(t *testing.T, s *site) {
	hosts, unreachable := s.founders(2), s.address()
	silent, err := net.Listen("tcp", unreachable) // like a firewall that drops packets
	require.NoError(t, err)
	defer silent.Close()
	for _, h := range hosts {
		h.start("--advertise-client=" + unreachable)
	}
	for _, h := range hosts {
		s.works("put k v --endpoints " + h.client)
		require.Contains(t, s.works("status --timeout 2s --endpoints "+h.client), s.documented("is not reachable from here")+" at "+unreachable)
	}
	for _, h := range hosts {
		h.start("--advertise-client=" + h.client)
	}
	s.eventually(func(t *assert.CollectT) {
		r := s.try("status --endpoints " + hosts[0].client)
		require.Equal(t, exitOK, r.code, r.stderr)
		require.NotContains(t, r.stdout, "is not reachable from here")
	})
}

// testTunnel reaches a cluster whose advertised address belongs to another cluster.
func testTunnel(t *testing.T, s *site) {
	other := &site{t: t, dir: clustertest.TempDir(t), lastPort: s.lastPort}
	foreign := other.cluster(1, "")[0]
	other.works("put app/k other")
	hosts := s.founders(2)
	for _, h := range hosts {
		h.start("--advertise-client=" + foreign.client)
	}
	for _, h := range hosts {
		s.endpoints = []string{h.client}
		s.works("put app/k own")
		s.works("delete --prefix app/")
		require.Equal(t, "other", other.works("get app/k"))
		require.Contains(t, s.works("status"), "its status came through "+h.client)
		require.Contains(t, s.works("member list"), hosts[1].raft)
		for _, next := range hosts {
			require.Equal(t, next.id+"\n", s.works("member transfer-leader --to "+next.id))
		}
	}
}

func testConnectionLimit(t *testing.T, s *site) {
	const limit = 64 // the fewest connections that a node accepts
	h := s.founders(1)[0]
	var clients []healthpb.HealthClient
	for range limit {
		conn, err := grpc.NewClient(h.client, grpc.WithTransportCredentials(insecure.NewCredentials()))
		require.NoError(t, err)
		defer func() { require.NoError(t, conn.Close()) }()
		clients = append(clients, healthpb.NewHealthClient(conn))
	}
	startAndConnect := func(openFiles int) {
		h.openFiles = openFiles
		h.start("")
		h.responds(http.StatusOK, "ok", http.MethodGet, "/readyz", "")
		ctx, cancel := context.WithTimeout(t.Context(), clustertest.ReadyTimeout)
		defer cancel()
		for _, c := range clients {
			_, err := c.Check(ctx, &healthpb.HealthCheckRequest{}, grpc.WaitForReady(true))
			require.NoError(t, err)
		}
	}
	startAndConnect(256)
	h.logs("the open file limit caps client connections")
	h.logs("client_connections")
	startAndConnect(1024)
	require.NotContains(t, s.works("status"), "client_connections")
	s.works("put k v")
}

func TestLeaderRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"missing initial member": func(_ *testing.T, s *site) {
			hosts := s.founders(3)
			hosts[0].start("")
			hosts[1].start("")
			hosts[0].logs("waiting for all 3 initial members to respond")
			hosts[2].start("")
			s.works("put k v")
		},
		"different initial cluster": func(_ *testing.T, s *site) {
			hosts := s.founders(2)
			hosts[0].start("")
			hosts[1].start("--initial-cluster=n3=" + s.address())
			hosts[0].logs("was started with a different --initial-cluster")
			hosts[1].start("")
			s.works("put k v")
		},
		"stopped member": func(_ *testing.T, s *site) {
			hosts := s.cluster(2, "")
			hosts[1].kill()
			hosts[0].logs("n2 does not respond")
			hosts[1].start("")
			s.works("put k v")
		},
		"unreachable advertised address": func(_ *testing.T, s *site) {
			h := s.cluster(3, "")[2]
			h.kill()
			s.works("put k v") // Leave the node behind, because as the leader it would need no incoming connection.
			h.raft = s.address()
			h.start("--advertise-raft=" + s.address())
			h.logs("cannot reach this node at its advertised address")
			h.start("--advertise-raft=" + h.raft)
			s.works("status")
			s.works("put k v")
		},
		"not yet added": func(_ *testing.T, s *site) {
			s.cluster(1, "")
			h := s.newHost("n2", "--join")
			h.start("")
			h.logs("started with --join and not yet added to a cluster")
			s.works("member add n2=" + h.raft)
			h.responds(http.StatusOK, "ok", http.MethodGet, "/readyz", "")
		},
		"wrong cluster name": func(_ *testing.T, s *site) {
			hosts := s.founders(2)
			hosts[0].start("")
			hosts[1].start("--cluster-name=typo")
			hosts[0].logs("belongs to cluster")
			hosts[1].start("--cluster-name=kvonce")
			hosts[1].exits(10, `belongs to cluster \"typo\"`)
			hosts[1].wipe()
			hosts[1].start("--cluster-name=kvonce")
			s.works("put k v")
		},
	})
}
