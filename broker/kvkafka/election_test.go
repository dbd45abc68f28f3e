package kvkafka

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

func TestEventsAndDeadLettersSurviveALeaderElection(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]kgo.Opt{
		"default":        nil,
		"not idempotent": {kgo.DisableIdempotentWrite(), kgo.MaxProduceRequestsInflightPerBroker(5)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := createTopics(t, kafkadriver.StartElecting(t), "payments", 1)
			publish, err := NewPublisher(f.client(opts...))
			require.NoError(t, err)
			letters := newDeadLetters(f.client(opts...), f.topic+deadSuffix, "debits")
			keys := []string{"a", "b", "c"}
			var sending sync.WaitGroup
			for _, key := range keys {
				sending.Go(func() { assert.NoError(t, publish(f.ctx(), sqloutbox.Event{Key: key, Topic: f.topic})) })
				sending.Go(func() { assert.NoError(t, letters.publish(f.ctx(), &kgo.Record{Key: []byte(key)}, errRejected)) })
				time.Sleep(50 * time.Millisecond) // so that the records do not share a batch
			}
			sending.Wait()
			f.awaitKeys(f.topic, keys)
			f.awaitKeys(letters.topic, keys)
		})
	}
}

func (f *fixture) awaitKeys(topic string, keys []string) {
	reader, stored := f.client(kgo.ConsumeTopics(topic)), map[string]bool{}
	for _, key := range keys {
		for !stored[key] {
			fetches := reader.PollFetches(f.ctx())
			require.NoError(f.t, fetches.Err(), "topic %s lacks the key %s", topic, key)
			fetches.EachRecord(func(record *kgo.Record) { stored[string(record.Key)] = true })
		}
	}
}
