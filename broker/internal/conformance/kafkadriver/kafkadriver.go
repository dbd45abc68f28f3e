// Package kafkadriver connects the conformance suite to the Kafka emulator kfake. It does not import
// the adapter, so that the adapter's own tests can use it.
package kafkadriver

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance"
)

// DeadSuffix turns a topic's name into that of its dead-letter topic.
const DeadSuffix = "-dead"

const (
	sessionTimeout = 4 * time.Second
	partitions     = 6
)

// Start runs a broker until the test ends.
func Start(t *testing.T) conformance.Driver {
	broker, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.GroupMinSessionTimeout(time.Second))
	require.NoError(t, err)
	t.Cleanup(broker.Close)
	return conformance.Driver{
		Name: "kafka", Addr: broker.ListenAddrs()[0], Ordered: true, KeepsReplayed: true, RedeliveryTimeout: sessionTimeout,
		NewQueue: func(t *testing.T, name string) conformance.Queue { return newQueue(t, broker, name) },
	}
}

// WorkerOptions returns the options for a worker's client. Pass them to kvkafka.ClientOptions.
func WorkerOptions(endpoint conformance.Endpoint) []kgo.Opt {
	return append(FastOptions(), kgo.SeedBrokers(endpoint.Addr), DialOnly(endpoint.Addr),
		kgo.ConsumerGroup(endpoint.Queue), kgo.SessionTimeout(sessionTimeout), kgo.RebalanceTimeout(2*sessionTimeout))
}

// FastOptions shortens franz-go's waits.
func FastOptions() []kgo.Opt {
	return []kgo.Opt{
		kgo.HeartbeatInterval(100 * time.Millisecond), kgo.AutoCommitInterval(100 * time.Millisecond),
		kgo.FetchMaxWait(200 * time.Millisecond), kgo.MetadataMinAge(50 * time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }),
	}
}

// DialOnly sends every connection to a proxy instead of the address that the broker advertises.
func DialOnly(addr string) kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, addr)
	})
}

// Key returns a test record's business key.
func Key(record *kgo.Record) (string, error) { return Headers(record)[conformance.KeyHeader], nil }

// Headers returns the last value of each of a record's headers.
func Headers(record *kgo.Record) map[string]string {
	headers := map[string]string{}
	for _, h := range record.Headers {
		headers[h.Key] = string(h.Value)
	}
	return headers
}

// queue is a topic, its dead-letter topic, and a consumer group with the topic's name.
type queue struct {
	broker         *kfake.Cluster
	kafka          *kgo.Client
	topic          string
	nextDeadLetter int64
}

func newQueue(t *testing.T, broker *kfake.Cluster, topic string) *queue {
	require.NoError(t, broker.CreateTopic(topic, partitions, nil))
	require.NoError(t, broker.CreateTopic(topic+DeadSuffix, 1, nil))
	kafka, err := kgo.NewClient(append(FastOptions(),
		kgo.SeedBrokers(broker.ListenAddrs()...), kgo.ConsumeTopics(topic+DeadSuffix))...)
	require.NoError(t, err)
	t.Cleanup(kafka.Close)
	return &queue{broker: broker, kafka: kafka, topic: topic}
}

func (q *queue) Publish(ctx context.Context, messages []conformance.Message) error {
	return q.produce(ctx, q.topic, messages)
}

func (q *queue) PublishDeadLetters(ctx context.Context, messages []conformance.Message) error {
	return q.produce(ctx, q.topic+DeadSuffix, messages)
}

func (q *queue) produce(ctx context.Context, topic string, messages []conformance.Message) error {
	var records []*kgo.Record
	for _, message := range messages {
		record := &kgo.Record{Topic: topic, Value: message.Body}
		if message.Group != "" {
			record.Key = []byte(message.Group)
		}
		for key, value := range message.Headers {
			record.Headers = append(record.Headers, kgo.RecordHeader{Key: key, Value: []byte(value)})
		}
		records = append(records, record)
	}
	return q.kafka.ProduceSync(ctx, records...).FirstErr()
}

func (q *queue) Backlog(context.Context) (lag int, _ error) {
	group := q.broker.GroupInfo(q.topic)
	for _, info := range q.broker.PartitionInfos(q.topic) {
		lag += int(info.HighWatermark)
		if group != nil {
			lag -= int(group.Commits[q.topic][info.Partition].Offset)
		}
	}
	return lag, nil
}

func (q *queue) TakeDeadLetters(ctx context.Context) (letters []conformance.Message, _ error) {
	for end := q.broker.PartitionInfo(q.topic+DeadSuffix, 0).HighWatermark; q.nextDeadLetter < end; {
		fetches := q.kafka.PollFetches(ctx)
		for r := range fetches.RecordsAll() {
			letters = append(letters, conformance.Message{Group: string(r.Key), Headers: Headers(r), Body: r.Value})
			q.nextDeadLetter = r.Offset + 1
		}
		if err := fetches.Err(); err != nil {
			return letters, err
		}
	}
	return letters, nil
}
