package kafkadriver

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// StartMoving runs an emulated broker that rejects each group's first two requests for its committed
// offsets, as Kafka does while the group's coordinator moves. Later requests find no offsets.
func StartMoving(t testing.TB) *kfake.Cluster {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	codes := []int16{kerr.NotCoordinator.Code, kerr.CoordinatorNotAvailable.Code}
	rejections := map[string]int{}
	cluster.ControlKey(int16(kmsg.OffsetFetch), func(request kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		response := request.ResponseKind().(*kmsg.OffsetFetchResponse)
		for _, each := range request.(*kmsg.OffsetFetchRequest).Groups {
			group := withoutOffsets(each)
			if n := rejections[each.Group]; n < len(codes) {
				rejections[each.Group]++
				group.Topics, group.ErrorCode = nil, codes[n]
			}
			response.Groups = append(response.Groups, group)
		}
		return response, nil, true
	})
	return cluster
}

// withoutOffsets returns Kafka's response for an unknown group, which kfake would reject.
func withoutOffsets(request kmsg.OffsetFetchRequestGroup) kmsg.OffsetFetchResponseGroup {
	group := kmsg.OffsetFetchResponseGroup{Group: request.Group}
	for _, each := range request.Topics {
		topic := kmsg.OffsetFetchResponseGroupTopic{Topic: each.Topic, TopicID: each.TopicID}
		for _, n := range each.Partitions {
			partition := kmsg.OffsetFetchResponseGroupTopicPartition{Partition: n, Offset: -1, LeaderEpoch: -1}
			topic.Partitions = append(topic.Partitions, partition)
		}
		group.Topics = append(group.Topics, topic)
	}
	return group
}
