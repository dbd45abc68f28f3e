package kafkadriver

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// electionTime lets a producer send a second request before its first is rejected. One that limits
// its requests in flight never does, so the broker cannot wait for that request instead.
const electionTime = 500 * time.Millisecond

// StartElecting runs two emulated brokers that are still becoming leader when the first produce
// request for a topic arrives. They reject that request, and accept the next one despite the gap in its
// sequence numbers, as Kafka's ProducerAppendInfo.checkSequence does for a producer without state.
func StartElecting(t testing.TB) *kfake.Cluster {
	// Without a maximum version, kfake rejects the gap in an empty partition (KAFKA-15591).
	cluster, err := kfake.NewCluster(kfake.NumBrokers(2), kfake.MaxVersions(kversion.V3_9_0()))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	elected := map[string]bool{}
	cluster.ControlKey(int16(kmsg.Produce), func(request kmsg.Request) (kmsg.Response, error, bool) {
		produce := request.(*kmsg.ProduceRequest)
		topic := produce.Topics[0].Topic
		if elected[topic] {
			return nil, nil, false
		}
		elected[topic] = true
		cluster.SleepControl(func() { time.Sleep(electionTime) })
		cluster.KeepControl()
		return notLeader(produce), nil, true
	})
	return cluster
}

func notLeader(request *kmsg.ProduceRequest) kmsg.Response {
	response := request.ResponseKind().(*kmsg.ProduceResponse)
	for _, topic := range request.Topics {
		rejected := kmsg.ProduceResponseTopic{Topic: topic.Topic}
		for _, partition := range topic.Partitions {
			result := kmsg.NewProduceResponseTopicPartition()
			result.Partition, result.BaseOffset, result.ErrorCode = partition.Partition, -1, kerr.NotLeaderForPartition.Code
			rejected.Partitions = append(rejected.Partitions, result)
		}
		response.Topics = append(response.Topics, rejected)
	}
	return response
}
