package kafkadriver

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// StartDenying runs an emulated broker that grants no permission on groups whose names start with
// "denied". Kafka then does not reveal their coordinator.
func StartDenying(t testing.TB) *kfake.Cluster {
	// Until this version, a request names only one group.
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.MaxVersions(kversion.V2_8_0()))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	cluster.ControlKey(int16(kmsg.FindCoordinator), func(request kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		response := request.ResponseKind().(*kmsg.FindCoordinatorResponse)
		response.ErrorCode, response.NodeID = kerr.GroupAuthorizationFailed.Code, -1
		return response, nil, strings.HasPrefix(request.(*kmsg.FindCoordinatorRequest).CoordinatorKey, "denied")
	})
	return cluster
}
