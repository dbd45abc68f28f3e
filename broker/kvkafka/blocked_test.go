package kvkafka

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

func TestOpenTransactionIsLogged(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(2))
	source, log := NewSource(f.config()), new(conformance.LogBuffer)
	source.blockedInterval = 20 * time.Millisecond
	require.NoError(t, source.Open(f.ctx(), client.SourceConfig{Consumer: "debits", Logger: log.Logger()}))
	producer := f.client(kgo.TransactionalID("open"))
	require.NoError(t, producer.BeginTransaction())
	require.NoError(t, producer.ProduceSync(f.ctx(), numbered(1)...).FirstErr())
	f.eventually(func() bool { return strings.Contains(log.String(), "an open transaction holds back") })
	require.Contains(t, log.String(), "topic=payments partition=0 offset=2")
	f.stop(source)
}

func TestOnlyLastingTroubleWithAPartitionIsLogged(t *testing.T) {
	f, log := newFixture(t, 2), new(conformance.LogBuffer)
	w := blockedWatch{kafka: f.client(kgo.RequestRetries(0)), topic: f.topic, log: &logthrottle.Logger{Unthrottled: log.Logger()}}
	checkTwice := func(ctx context.Context) {
		w.check(ctx)
		require.Empty(t, log.String())
		w.check(ctx)
	}
	f.transact("finished", numbered(2), kgo.TryCommit)
	checkTwice(f.ctx())
	f.broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Topic: f.topic, Err: kerr.KafkaStorageError, Count: 1000})
	checkTwice(f.ctx())
	require.Regexp(t, "part of a Kafka topic is unavailable.*KAFKA_STORAGE_ERROR", log.String())
}
