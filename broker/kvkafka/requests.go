package kvkafka

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Arguments of Kafka requests.
const (
	logStart = -2 // a timestamp for ListOffsets
	logEnd   = -1

	readUncommitted = 0 // an isolation level
	readCommitted   = 1
)

func groupOf(kafka *kgo.Client) string {
	group, _ := kafka.OptValue(kgo.ConsumerGroup).(string)
	return group
}

func describeTopic(ctx context.Context, kafka *kgo.Client, topic string) (*kmsg.MetadataResponseTopic, error) {
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	response, err := request.RequestWith(ctx, kafka)
	if err != nil {
		return nil, err
	}
	if len(response.Topics) == 0 {
		return nil, kerr.UnknownTopicOrPartition
	}
	return &response.Topics[0], kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

// commit is what a group has stored for a partition. The offset is negative if there is nothing.
type commit struct {
	offset   kgo.EpochOffset
	metadata string
}

func fetchCommits(
	ctx context.Context, kafka *kgo.Client, group string, topic kmsg.OffsetFetchRequestGroupTopic,
) (map[int32]commit, error) {
	query := kmsg.NewOffsetFetchRequestGroup()
	query.Group, query.Topics = group, []kmsg.OffsetFetchRequestGroupTopic{topic}
	request := kmsg.NewPtrOffsetFetchRequest()
	request.Groups = append(request.Groups, query)
	response, err := request.RequestWith(ctx, kafka)
	if err != nil {
		return nil, err
	}
	// franz-go also fills in the response's older, single-group fields.
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil && err != kerr.GroupIDNotFound {
		return nil, err
	}
	commits := map[int32]commit{}
	for _, number := range topic.Partitions {
		commits[number] = commit{offset: kgo.EpochOffset{Epoch: -1, Offset: -1}}
	}
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return nil, err
			}
			c := commit{offset: kgo.EpochOffset{Epoch: p.LeaderEpoch, Offset: p.Offset}}
			if p.Metadata != nil {
				c.metadata = *p.Metadata
			}
			commits[p.Partition] = c
		}
	}
	return commits, nil
}

// commitError returns the error of a commit request, or the first error in its response.
func commitError(response *kmsg.OffsetCommitResponse, err error) error {
	if err != nil {
		return err
	}
	for _, topic := range response.Topics {
		for _, p := range topic.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return err
			}
		}
	}
	return nil
}

// listOffsets returns the logStart or logEnd of partitions. The end excludes open transactions.
func listOffsets(
	ctx context.Context, kafka *kgo.Client, topic string, partitions []int32, at int64,
) (map[int32]int64, error) {
	return listOffsetsAt(ctx, kafka, topic, partitions, at, readCommitted)
}

func listOffsetsAt(
	ctx context.Context, kafka *kgo.Client, topic string, partitions []int32, at int64, isolation int8,
) (map[int32]int64, error) {
	query := kmsg.ListOffsetsRequestTopic{Topic: topic}
	for _, number := range partitions {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition, p.Timestamp = number, at
		query.Partitions = append(query.Partitions, p)
	}
	request := kmsg.NewPtrListOffsetsRequest()
	request.IsolationLevel, request.Topics = isolation, []kmsg.ListOffsetsRequestTopic{query}
	response, err := request.RequestWith(ctx, kafka)
	if err != nil {
		return nil, err
	}
	offsets := map[int32]int64{}
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return nil, fmt.Errorf("partition %d: %w", p.Partition, err)
			}
			offsets[p.Partition] = p.Offset
		}
	}
	if len(offsets) != len(partitions) {
		return nil, fmt.Errorf("the brokers listed %d of %d partitions", len(offsets), len(partitions))
	}
	return offsets, nil
}
