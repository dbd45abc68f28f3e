package kvkafka

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
)

const (
	testTimeout = time.Minute
	deadSuffix  = "-dead"
)

func startBroker(t testing.TB, opts ...kfake.Opt) *kfake.Cluster {
	broker, err := kfake.NewCluster(append(opts, kfake.NumBrokers(1), kfake.GroupMinSessionTimeout(time.Second),
		kfake.BrokerConfigs(map[string]string{"group.consumer.heartbeat.interval.ms": "100"}))...)
	require.NoError(t, err)
	t.Cleanup(broker.Close)
	return broker
}

func testConfig(kafka *kgo.Client, topic string) Config {
	return Config{Client: kafka, Topics: []string{topic}, DeadLetterTopic: topic + deadSuffix,
		Key: func(r *kgo.Record) (string, error) { return headersOf(r)[conformance.KeyHeader], nil }}
}

// numbered returns records whose business keys and record keys count from 0.
func numbered(count int) []*kgo.Record {
	records := make([]*kgo.Record, count)
	for i := range records {
		key := []byte(strconv.Itoa(i))
		records[i] = &kgo.Record{Key: key, Value: key, Headers: []kgo.RecordHeader{{Key: conformance.KeyHeader, Value: key}}}
	}
	return records
}

// fixture is a topic, its dead-letter topic, and a consumer group with the topic's name.
type fixture struct {
	t      testing.TB
	broker *kfake.Cluster // nil for Apache Kafka
	seeds  []string
	topic  string
}

func newFixture(t *testing.T, partitions int32) *fixture {
	t.Parallel()
	return createTopics(t, startBroker(t), "payments", partitions)
}

func createTopics(t testing.TB, broker *kfake.Cluster, topic string, partitions int32) *fixture {
	require.NoError(t, broker.CreateTopic(topic, partitions, nil))
	require.NoError(t, broker.CreateTopic(topic+deadSuffix, 1, map[string]string{"retention.ms": "-1"}))
	return &fixture{t, broker, broker.ListenAddrs(), topic}
}

func (f *fixture) recreate(topic string, settings map[string]string) {
	require.NoError(f.t, f.broker.DeleteTopic(topic))
	require.NoError(f.t, f.broker.CreateTopic(topic, 1, settings))
}

func (f *fixture) ctx() context.Context {
	ctx, cancel := context.WithTimeout(f.t.Context(), testTimeout)
	f.t.Cleanup(cancel)
	return ctx
}

func (f *fixture) client(opts ...kgo.Opt) *kgo.Client {
	common := []kgo.Opt{kgo.SeedBrokers(f.seeds...), kgo.DefaultProduceTopic(f.topic),
		kgo.ProducerLinger(0)}
	kafka, err := kgo.NewClient(slices.Concat(common, fastOptions(), opts)...)
	require.NoError(f.t, err)
	f.t.Cleanup(kafka.Close)
	return kafka
}

func (f *fixture) config(opts ...kgo.Opt) Config {
	opts = slices.Concat(fastOptions(), []kgo.Opt{kgo.ConsumerGroup(f.topic)}, opts)
	return testConfig(f.client(ClientOptions(opts...)...), f.topic)
}

func (f *fixture) tryOpen(config Config) (*Source, error) {
	source := NewSource(config)
	return source, source.Open(f.ctx(), client.SourceConfig{Consumer: "debits", Logger: slog.New(slog.DiscardHandler)})
}

// openWith opens a source with Run's limits, and captures its log.
func (f *fixture) openWith(config Config, run client.SourceConfig) (*Source, *conformance.LogBuffer) {
	source, log := NewSource(config), new(conformance.LogBuffer)
	run.Consumer, run.Logger = "debits", log.Logger()
	require.NoError(f.t, source.Open(f.ctx(), run))
	return source, log
}

func (f *fixture) open(opts ...kgo.Opt) *Source {
	source, err := f.tryOpen(f.config(opts...))
	require.NoError(f.t, err)
	return source
}

// produce writes each record to the partition in its Partition field.
func (f *fixture) produce(records []*kgo.Record, opts ...kgo.Opt) {
	producer := f.client(append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(f.t, producer.ProduceSync(f.ctx(), records...).FirstErr())
}

func (f *fixture) transact(id string, records []*kgo.Record, end kgo.TransactionEndTry) {
	producer := f.client(kgo.TransactionalID(id))
	require.NoError(f.t, beginWith(f.ctx(), producer, records...))
	require.NoError(f.t, producer.EndTransaction(f.ctx(), end))
}

// beginWith begins a transaction that contains the records. franz-go can deliver a topic's first
// records before it has stored the topic's partitions. Until then, EndTransaction would take the
// transaction for empty, and report success without committing it.
func beginWith(ctx context.Context, producer *kgo.Client, records ...*kgo.Record) error {
	if err := producer.BeginTransaction(); err != nil {
		return err
	}
	if err := producer.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return err
	}
	for _, record := range records {
		for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
			if leader, _, err := producer.PartitionLeader(record.Topic, record.Partition); leader >= 0 || err != nil {
				break
			}
		}
	}
	return ctx.Err()
}

func (f *fixture) receive(source *Source, count int) (all []client.Envelope) {
	for ctx := f.ctx(); len(all) < count; {
		envelopes, err := source.Receive(ctx, count-len(all))
		require.NoError(f.t, err)
		all = append(all, envelopes...)
	}
	require.Len(f.t, all, count)
	return all
}

// receiveError returns the error that would stop Run.
func (f *fixture) receiveError(source *Source) (err error) {
	for ctx := f.ctx(); err == nil; {
		_, err = source.Receive(ctx, 1)
	}
	return err
}

func (f *fixture) ack(envelopes ...client.Envelope) {
	for _, envelope := range envelopes {
		require.NoError(f.t, envelope.Settler.Ack(f.t.Context()))
	}
}

func (f *fixture) committed(partition int32) int64 {
	if group := f.broker.GroupInfo(f.topic); group != nil {
		return group.Commits[f.topic][partition].Offset
	}
	return 0
}

// flush commits the settled offsets without waiting for the background commit. It returns the
// committed offset of partition 0.
func (f *fixture) flush(source *Source) int {
	require.NoError(f.t, source.member.commitRunning(f.ctx()))
	return int(f.committed(0))
}

func (f *fixture) firstDeadLetter() *kgo.Record {
	reader := f.client(kgo.ConsumeTopics(f.topic + deadSuffix))
	for ctx := f.ctx(); ; {
		fetches := reader.PollRecords(ctx, 1)
		require.NoError(f.t, fetches.Err())
		if !fetches.Empty() {
			return fetches.Records()[0]
		}
	}
}

func (f *fixture) eventually(condition func() bool) {
	f.t.Helper()
	require.Eventually(f.t, condition, testTimeout, 5*time.Millisecond)
}

func recordOf(envelope client.Envelope) *kgo.Record { return envelope.Settler.(*delivery).record }
