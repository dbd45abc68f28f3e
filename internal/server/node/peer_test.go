package node

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Clients must not be able to call the Peer service. Otherwise a client could send a write with an
// idempotency key through that service, and impersonate a request that arrived over HTTP.
func TestClientPortHasNoPeerService(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	conn := c.nodes[0].conn
	peer := kvoncev1.Peer_ServiceDesc
	require.NotEmpty(t, peer.Methods)
	for _, m := range peer.Methods {
		err := conn.Invoke(t.Context(), "/"+peer.ServiceName+"/"+m.MethodName, &kvoncev1.ClockRequest{}, &kvoncev1.ClockResponse{})
		require.Equal(t, codes.Unimplemented, status.Code(err), "%s: %v", m.MethodName, err)
	}

	stream, err := reflectionv1.NewServerReflectionClient(conn).ServerReflectionInfo(t.Context())
	require.NoError(t, err)
	require.NoError(t, stream.Send(&reflectionv1.ServerReflectionRequest{MessageRequest: &reflectionv1.ServerReflectionRequest_ListServices{}}))
	response, err := stream.Recv()
	require.NoError(t, err)
	var names []string
	for _, s := range response.GetListServicesResponse().GetService() {
		names = append(names, s.GetName())
	}
	require.Contains(t, names, kvoncev1.KV_ServiceDesc.ServiceName)
	require.NotContains(t, names, peer.ServiceName)
}

// Only nodes of the same cluster can connect to the Peer service.
func TestPeerServiceRejectsOtherClusters(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	address := c.nodes[0].config.ListenRaft
	for name, reason := range map[string]string{"test": "", "other": `belongs to cluster "other", expected "test"`} {
		port, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		layer := transport.NewStreamLayer(port, "", acceptAllHellos{name}, transport.StreamOptions{})
		conn, err := layer.DialCalls(t.Context(), address)
		if reason == "" {
			require.NoError(t, err)
			require.NoError(t, conn.Close())
		} else {
			var refused *transport.RejectedError
			require.ErrorAs(t, err, &refused)
			require.False(t, refused.Local)
			require.Contains(t, refused.Reason, reason)
		}
		require.NoError(t, layer.Close())
	}
}

// acceptAllHellos is a transport.Hellos that accepts every peer.
type acceptAllHellos struct{ clusterName string }

func (a acceptAllHellos) Local() *kvoncev1.PeerHello {
	return &kvoncev1.PeerHello{Protocol: transport.PeerProtocol, ClusterName: a.clusterName, NodeId: "n9", FeatureLevel: fsm.FeatureLevel}
}

func (acceptAllHellos) Learned(*kvoncev1.PeerHello, string) {}

func (acceptAllHellos) Check(*kvoncev1.PeerHello) error { return nil }
