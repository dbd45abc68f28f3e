package nodetest

import (
	"crypto/tls"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestLeaderChangeNeedsNoHandshake(t *testing.T) {
	withNetwork(t, func(t *testing.T, cluster *memcluster.Cluster, n *clientNetwork) {
		var addrs []string
		for _, m := range cluster.Nodes {
			n.route(advertised(m), m)
			addrs = append(addrs, advertised(m))
		}
		ports := &fake.BusyPorts{Dial: n.dial}
		// Only a client with TLS keeps standbys, but these nodes use plain text.
		plainText := WithDialOptions(grpc.WithTransportCredentials(insecure.NewCredentials()))
		c := n.open(WithEndpoints(addrs...), WithTLS(&tls.Config{}), plainText, WithDialOptions(ports.Dialer()))
		require.NoError(t, put(testCtx(t), c, "k"))
		time.Sleep(17 * time.Minute)
		require.EqualValues(t, 3, ports.Open.Load())
		for range 3 {
			require.NoError(t, cluster.Leader().TransferTo(testCtx(t), ""))
			require.NoError(t, put(testCtx(t), c, "k"))
			time.Sleep(20 * time.Second)
		}
		require.EqualValues(t, 3, ports.Dials.Load())
	})
}
