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
// "denied". Kafka then does not reveal their coordinator. A topic whose name starts with "revoked"
// loses its Read permission after the first fetch of records.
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
	cluster.ControlKey(int16(kmsg.Fetch), func(request kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		response := denyRevoked(request.(*kmsg.FetchRequest))
		return response, nil, len(response.Topics) > 0
	})
	return cluster
}

func denyRevoked(request *kmsg.FetchRequest) *kmsg.FetchResponse {
	response := request.ResponseKind().(*kmsg.FetchResponse)
	for _, topic := range request.Topics {
		if strings.HasPrefix(topic.Topic, "revoked") && topic.Partitions[0].FetchOffset > 0 {
			denial := kmsg.NewFetchResponseTopicPartition()
			denial.ErrorCode, denial.RecordBatches = kerr.TopicAuthorizationFailed.Code, []byte{}
			partitions := []kmsg.FetchResponseTopicPartition{denial}
			response.Topics = append(response.Topics, kmsg.FetchResponseTopic{Topic: topic.Topic, Partitions: partitions})
		}
	}
	return response
}
