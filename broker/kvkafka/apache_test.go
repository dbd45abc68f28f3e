package kvkafka

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The subtests share one cluster and stop its brokers, so they run one at a time.
func TestThreeApacheBrokers(t *testing.T) {
	slow.FullOnly(t)
	apache := kafkadriver.NewApache(t, 3)
	modern := apache.Driver(kafkadriver.ServerSideGroups, kafkadriver.SASL)
	t.Run("compaction", func(t *testing.T) { consumeCompactedLog(t, apache) })
	t.Run("commit-beyond-the-end", func(t *testing.T) { inheritCommitBeyondTheEnd(t, apache) })
	t.Run("classic", func(t *testing.T) { conformance.RunServerFaults(t, apache.Driver()) })
	t.Run("transactions", func(t *testing.T) { conformance.RunServerFaults(t, withTransactions(apache)) })
	t.Run("kip848-sasl", func(t *testing.T) { conformance.RunServerFaults(t, modern) })
	t.Run("kip848-sasl-conformance", func(t *testing.T) { conformance.Run(t, modern) })
}

// apacheFixture is a fixture with one partition on Apache Kafka.
type apacheFixture struct {
	*fixture
	admin *kafkadriver.Admin
}

func newApacheFixture(t *testing.T, apache *kafkadriver.Apache, topic string, settings map[string]string) apacheFixture {
	apache.CreateTopic(t, topic, 1, settings)
	apache.CreateTopic(t, topic+deadSuffix, 1, nil)
	return apacheFixture{&fixture{t: t, seeds: apache.Seeds(), topic: topic}, apache.Admin}
}

// consumeAll runs a source until the group's lag is zero. It returns the keys and the log.
func (f apacheFixture) consumeAll() (keys []string, log string) {
	source, logs := f.openWith(f.config(), client.SourceConfig{})
	keys = f.receiveUntil(source, func() bool {
		lag, err := f.admin.Lag(f.t.Context(), f.topic, 1)
		return err == nil && lag == 0
	})
	f.stop(source)
	return keys, logs.String()
}

func inheritCommitBeyondTheEnd(t *testing.T, apache *kafkadriver.Apache) {
	f := newApacheFixture(t, apache, "inherited", nil)
	f.produce(numbered(3))
	f.commitAsOperator(kgo.EpochOffset{Offset: 1000})
	_, log := f.consumeAll()
	require.Regexp(t, `ERROR.*truncated.* consumed_to=1000`, log)
	f.produce(numbered(5)[3:])
	keys, _ := f.consumeAll()
	require.Equal(t, []string{"3", "4"}, keys)
}

// consumeCompactedLog resumes at an offset that the cleaner has removed. The log has gaps, empty
// batches and removed markers, and ends with an aborted transaction.
func consumeCompactedLog(t *testing.T, apache *kafkadriver.Apache) {
	f := newApacheFixture(t, apache, "compacted", map[string]string{
		"cleanup.policy": "compact", "segment.ms": "100", "delete.retention.ms": "0", "min.cleanable.dirty.ratio": "0",
	})
	f.transact("superseded", numbered(4), kgo.TryCommit)
	f.transact("aborted", numbered(4), kgo.TryAbort)
	f.produce(numbered(4))
	f.transact("kept", numbered(6)[4:], kgo.TryCommit)
	f.commitAsOperator(kgo.EpochOffset{Epoch: -1, Offset: 2})
	const survivors = 7 // six keys and the last marker
	for deadline := time.Now().Add(5 * time.Minute); f.countBeforeFiller() > survivors; time.Sleep(time.Second) {
		require.True(t, time.Now().Before(deadline), "the log was not compacted")
	}
	f.transact("last", numbered(4), kgo.TryAbort)

	keys, log := f.consumeAll()
	require.Equal(t, []string{"0", "1", "2", "3", "4", "5", ""}, keys[:7])
	require.Equal(t, []string{""}, slices.Compact(keys[6:]), "only fillers may follow")
	require.NotContains(t, log, "ERROR")
}

// countBeforeFiller appends a record, because the cleaner works only on a log that grows. It counts
// the records and markers before the first such filler.
func (f apacheFixture) countBeforeFiller() (count int) {
	kafka := f.client(kgo.ConsumeTopics(f.topic), kgo.KeepControlRecords())
	defer kafka.Close()
	require.NoError(f.t, kafka.ProduceSync(f.ctx(), kgo.KeyStringRecord("filler", "filler")).FirstErr())
	for ctx := f.ctx(); ; {
		fetches := kafka.PollFetches(ctx)
		require.NoError(f.t, fetches.Err())
		for record := range fetches.RecordsAll() {
			if string(record.Key) == "filler" {
				return count
			}
			count++
		}
	}
}
