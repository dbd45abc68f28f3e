package kafkadriver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	adminTimeout = 5 * time.Minute
	retryDelay   = 100 * time.Millisecond
)

// Admin manages topics and inspects groups. It retries failed requests, because brokers may be
// starting or electing leaders.
type Admin struct {
	kafka *kgo.Client
	seeds []string
}

// NewAdmin connects to all brokers of a cluster until the test ends.
func NewAdmin(t testing.TB, seeds ...string) *Admin {
	kafka, err := kgo.NewClient(append(FastOptions(), kgo.SeedBrokers(seeds...))...)
	require.NoError(t, err)
	t.Cleanup(kafka.Close)
	return &Admin{kafka, seeds}
}

// Seeds returns the addresses of the brokers.
func (a *Admin) Seeds() []string { return a.seeds }

func retry(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	for {
		err := attempt(ctx)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return errors.Join(err, ctx.Err())
		case <-time.After(retryDelay):
		}
	}
}

// CreateTopic creates a topic with a replica on every broker, and waits until they all know it.
func (a *Admin) CreateTopic(t testing.TB, name string, partitions int32, settings map[string]string) {
	topic := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: partitions, ReplicationFactor: int16(len(a.seeds))}
	for setting, value := range settings {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: setting, Value: &value})
	}
	require.NoError(t, retry(t.Context(), func(ctx context.Context) error {
		request := kmsg.NewPtrCreateTopicsRequest()
		request.Topics = append(request.Topics, topic)
		response, err := request.RequestWith(ctx, a.kafka)
		if err != nil || response.Topics[0].ErrorCode == kerr.TopicAlreadyExists.Code {
			return err
		}
		return kerr.ErrorForCode(response.Topics[0].ErrorCode)
	}))
	a.waitForReplicas(t, kmsg.MetadataRequestTopic{Topic: &name})
}

// waitForReplicas waits until every broker reports that all replicas of the topics are in sync. No
// topics means all topics.
func (a *Admin) waitForReplicas(t testing.TB, topics ...kmsg.MetadataRequestTopic) {
	for _, broker := range a.kafka.SeedBrokers() {
		require.NoError(t, retry(t.Context(), func(ctx context.Context) error {
			response, err := (&kmsg.MetadataRequest{Topics: topics}).RequestWith(ctx, broker)
			if err != nil {
				return err
			}
			return a.checkReplicas(response)
		}))
	}
}

func (a *Admin) checkReplicas(response *kmsg.MetadataResponse) error {
	if len(response.Brokers) < len(a.seeds) {
		return fmt.Errorf("only %d brokers are active", len(response.Brokers))
	}
	lags := func(p kmsg.MetadataResponseTopicPartition) bool { return len(p.ISR) < len(a.seeds) }
	for _, topic := range response.Topics {
		if topic.ErrorCode != 0 || slices.ContainsFunc(topic.Partitions, lags) {
			return fmt.Errorf("topic %s is not ready: %+v", *topic.Topic, topic)
		}
	}
	return nil
}

// leader returns the ID of the broker that leads a topic's first partition.
func (a *Admin) leader(t testing.TB, topic string) (id int32) {
	require.NoError(t, retry(t.Context(), func(ctx context.Context) error {
		response, err := (&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}}).RequestWith(ctx, a.kafka)
		if err != nil {
			return err
		}
		for _, p := range response.Topics[0].Partitions {
			if id = p.Leader; p.Partition == 0 && id >= 0 {
				return nil
			}
		}
		return kerr.LeaderNotAvailable
	}))
	return id
}

// coordinator returns the ID of the broker that manages a group.
func (a *Admin) coordinator(t testing.TB, group string) (id int32) {
	require.NoError(t, retry(t.Context(), func(ctx context.Context) (err error) {
		id, err = a.findCoordinator(ctx, group)
		return err
	}))
	return id
}

func (a *Admin) findCoordinator(ctx context.Context, group string) (int32, error) {
	response, err := (&kmsg.FindCoordinatorRequest{CoordinatorKey: group}).RequestWith(ctx, a.kafka)
	if err != nil {
		return 0, err
	}
	return response.NodeID, kerr.ErrorForCode(response.ErrorCode)
}

// Lag returns how far the commits of the group with the topic's name are behind the topic's end.
func (a *Admin) Lag(ctx context.Context, topic string, partitions int32) (int, error) {
	var committed int
	err := retry(ctx, func(ctx context.Context) (err error) {
		committed, err = a.SumOfCommits(ctx, topic)
		return err
	})
	if err != nil {
		return 0, err
	}
	size, err := a.Size(ctx, topic, partitions)
	return size - committed, err
}

// SumOfCommits adds up a group's committed offsets, without retries. It finds the coordinator itself,
// because franz-go would keep asking a dead one.
func (a *Admin) SumOfCommits(ctx context.Context, group string) (sum int, _ error) {
	id, err := a.findCoordinator(ctx, group)
	if err != nil {
		return 0, err
	}
	request := kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{{Group: group, MemberEpoch: -1}}}
	response, err := request.RequestWith(ctx, a.kafka.Broker(int(id)))
	if err != nil || response.Groups[0].ErrorCode == kerr.GroupIDNotFound.Code {
		return 0, err
	}
	err = kerr.ErrorForCode(response.Groups[0].ErrorCode)
	for _, topic := range response.Groups[0].Topics {
		for _, p := range topic.Partitions {
			sum, err = sum+int(max(p.Offset, 0)), errors.Join(err, kerr.ErrorForCode(p.ErrorCode))
		}
	}
	return sum, err
}

// Size returns the sum of the partitions' end offsets, including open transactions.
func (a *Admin) Size(ctx context.Context, topic string, partitions int32) (sum int, _ error) {
	query := kmsg.ListOffsetsRequestTopic{Topic: topic}
	for number := range partitions {
		query.Partitions = append(query.Partitions,
			kmsg.ListOffsetsRequestTopicPartition{Partition: number, CurrentLeaderEpoch: -1, Timestamp: -1})
	}
	err := retry(ctx, func(ctx context.Context) error {
		request := kmsg.NewPtrListOffsetsRequest()
		request.Topics = append(request.Topics, query)
		response, err := request.RequestWith(ctx, a.kafka)
		if err != nil {
			return err
		}
		sum = 0
		for _, t := range response.Topics {
			for _, p := range t.Partitions {
				sum, err = sum+int(p.Offset), errors.Join(err, kerr.ErrorForCode(p.ErrorCode))
			}
		}
		return err
	})
	return sum, err
}
