package kvkafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// readBytes is the size of one fetch. A broker returns the first batch even if it is larger.
const readBytes = 1 << 20

var errUnreadable = errors.New("cannot read offset")

// reader fetches from a topic with single requests. Polling would make the client join the workers'
// group, and would not reveal that only aborted or deleted records remain before an offset.
type reader struct {
	kafka   *kgo.Client
	topic   string
	id      [16]byte
	leaders map[int32]int32 // by partition; nil after a failure
}

// open returns the topic's partitions in ascending order.
func (r *reader) open(ctx context.Context) ([]int32, error) {
	topic, err := describeTopic(ctx, r.kafka, r.topic)
	if err != nil {
		return nil, err
	}
	if r.id == [16]byte{} { // keep the first ID, so that a recreated topic causes an error
		r.id = topic.TopicID
	}
	r.leaders = map[int32]int32{}
	for _, p := range topic.Partitions {
		r.leaders[p.Partition] = p.Leader
	}
	return slices.Sorted(maps.Keys(r.leaders)), nil
}

// read returns all committed records from offset up to next, which is greater than offset. The
// offset must be below an end that the partition has had.
func (r *reader) read(ctx context.Context, partition int32, offset int64) (_ []*kgo.Record, next int64, _ error) {
	response, err := r.fetch(ctx, partition, offset)
	if errors.Is(err, kerr.OffsetOutOfRange) {
		starts, err := listOffsets(ctx, r.kafka, r.topic, []int32{partition}, logStart)
		if err == nil && starts[partition] <= offset {
			err = fmt.Errorf("%w %d: the partition was truncated; replay again", errUnreadable, offset)
		}
		return nil, starts[partition], err
	}
	if err != nil {
		r.leaders = nil
		return nil, 0, err
	}
	decompressor, _ := r.kafka.OptValue(kgo.WithDecompressor).(kgo.Decompressor)
	fetched, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
		Topic: r.topic, Partition: partition, Offset: offset, IsolationLevel: kgo.ReadCommitted(),
	}, response, decompressor, nil)
	switch {
	case next > offset:
		return fetched.Records, next, nil
	case fetched.Err != nil:
		return nil, 0, fmt.Errorf("%w %d: %w", errUnreadable, offset, fetched.Err)
	case fetched.HighWatermark <= offset:
		return nil, 0, fmt.Errorf("%w %d: the partition now ends before it; replay again", errUnreadable, offset)
	}
	return nil, 0, fmt.Errorf("the broker returned nothing at offset %d", offset) // as it does when it throttles
}

func (r *reader) fetch(ctx context.Context, partition int32, offset int64) (*kmsg.FetchResponseTopicPartition, error) {
	if r.leaders == nil {
		if _, err := r.open(ctx); err != nil {
			return nil, err
		}
	}
	query := kmsg.NewFetchRequestTopicPartition()
	query.Partition, query.FetchOffset, query.PartitionMaxBytes = partition, offset, readBytes
	request := kmsg.NewPtrFetchRequest()
	request.MinBytes, request.MaxBytes, request.MaxWaitMillis = 1, readBytes, 500
	request.IsolationLevel = readCommitted
	request.Topics = []kmsg.FetchRequestTopic{
		{Topic: r.topic, TopicID: r.id, Partitions: []kmsg.FetchRequestTopicPartition{query}},
	}
	response, err := request.RequestWith(ctx, r.kafka.Broker(int(r.leaders[partition])))
	if err != nil {
		return nil, err
	}
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil {
		return nil, err
	}
	if len(response.Topics) == 0 || len(response.Topics[0].Partitions) == 0 {
		return nil, errors.New("the broker's response has no partition")
	}
	result := &response.Topics[0].Partitions[0]
	return result, kerr.ErrorForCode(result.ErrorCode)
}

func isPermanentReadError(err error) bool {
	return isMisconfigured(err) || errors.Is(err, errUnreadable)
}
