package ownloop

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
)

func TestSarama(t *testing.T) {
	server := startPostgres(t)
	testLoop(t, server, func(s *service) loop { return startGroup(s) })

	t.Run("no offset is committed past a failed message", func(t *testing.T) {
		s := newService(t, server)
		group := startGroup(s)
		r := trial{s, group}
		r.deliver("payment-1", "one")
		s.failuresLeft.Store(math.MaxInt64)
		r.send("payment-2", "two")
		r.send("payment-1", "one") // This message and the next would not need the failing handler.
		r.send("", "keyless")
		s.awaitRetries()
		group.stop()
		require.Equal(t, 1, group.acknowledged())

		s.failuresLeft.Store(0)
		group.join()
		r.awaitAcknowledged(4)
		s.requireDebits("one two")
		require.Equal(t, []payment{{"", "keyless"}}, group.deadLetters())
	})

	t.Run("a new group applies earlier records, except aborted ones", func(t *testing.T) {
		s := newService(t, server)
		group := startGroup(s)
		group.stop()
		group.sendAndAbort("payment-1", "wrong")
		group.send("payment-1", "corrected")
		group.join()
		trial{s, group}.awaitAcknowledged(3) // The marker of the abort has an offset too.
		s.requireDebits("corrected")
		require.Empty(t, group.deadLetters())
	})

	t.Run("an offset waits for its dead letter", func(t *testing.T) {
		s := newService(t, server)
		group := startGroup(s)
		r := trial{s, group}
		r.deliver("payment-1", "one")
		group.producer.rejectsDeadLetters.Store(true)
		r.send("payment-1", "changed")
		s.awaitRetries()
		require.Equal(t, 1, group.acknowledged())

		group.producer.rejectsDeadLetters.Store(false)
		r.awaitAcknowledged(2)
		require.Equal(t, []payment{{"payment-1", "changed"}}, group.deadLetters())
	})
}

// groupLoop runs a consumer group on one partition of an in-process Kafka.
type groupLoop struct {
	t        *testing.T
	broker   *kfake.Cluster
	client   sarama.Client
	producer *faultyProducer
	consumer *consumer
	leave    func()
}

func startGroup(s *service) *groupLoop {
	broker, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "payments", "payments-dead"))
	require.NoError(s.t, err)
	s.t.Cleanup(broker.Close)
	client, err := sarama.NewClient(broker.ListenAddrs(), quickConfig())
	require.NoError(s.t, err)
	s.t.Cleanup(func() { client.Close() })
	producer, err := sarama.NewSyncProducerFromClient(client)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { producer.Close() })

	l := &groupLoop{t: s.t, broker: broker, client: client, producer: &faultyProducer{SyncProducer: producer}}
	l.consumer = &consumer{inbox: s.inbox, handle: s.debit, producer: l.producer}
	l.join()
	return l
}

func quickConfig() *sarama.Config {
	config := newConfig()
	config.Consumer.MaxWaitTime = 10 * time.Millisecond
	config.Consumer.Offsets.AutoCommit.Interval = time.Millisecond
	return config
}

func (l *groupLoop) join() {
	group, err := sarama.NewConsumerGroup(l.broker.ListenAddrs(), "debits", quickConfig())
	require.NoError(l.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			err := group.Consume(ctx, []string{"payments"}, l.consumer)
			if err != nil && ctx.Err() == nil {
				l.t.Error(err)
				return
			}
		}
	})
	l.leave = sync.OnceFunc(func() {
		cancel()
		running.Wait() // The session commits its marked offsets when it ends.
		assert.NoError(l.t, group.Close())
	})
	l.t.Cleanup(l.leave)
}

func (l *groupLoop) stop() { l.leave() }

func (l *groupLoop) send(key, body string) {
	_, _, err := l.producer.SendMessage(recordOf(key, body))
	require.NoError(l.t, err)
}

func (l *groupLoop) sendAndAbort(key, body string) {
	config := quickConfig()
	config.Producer.Idempotent, config.Producer.Transaction.ID, config.Net.MaxOpenRequests = true, "aborting", 1
	producer, err := sarama.NewSyncProducer(l.broker.ListenAddrs(), config)
	require.NoError(l.t, err)
	defer producer.Close()
	require.NoError(l.t, producer.BeginTxn())
	_, _, err = producer.SendMessage(recordOf(key, body))
	require.NoError(l.t, err)
	require.NoError(l.t, producer.AbortTxn())
}

func recordOf(key, body string) *sarama.ProducerMessage {
	return &sarama.ProducerMessage{
		Topic:   "payments",
		Headers: []sarama.RecordHeader{{Key: []byte(keyHeader), Value: []byte(key)}},
		Value:   sarama.StringEncoder(body),
	}
}

func (l *groupLoop) acknowledged() int {
	group := l.broker.GroupInfo("debits")
	if group == nil {
		return 0
	}
	return int(group.Commits["payments"][0].Offset)
}

func (l *groupLoop) deadLetters() (letters []payment) {
	count, err := l.client.GetOffset("payments-dead", 0, sarama.OffsetNewest)
	require.NoError(l.t, err)
	reader, err := sarama.NewConsumerFromClient(l.client)
	require.NoError(l.t, err)
	defer reader.Close()
	partition, err := reader.ConsumePartition("payments-dead", 0, sarama.OffsetOldest)
	require.NoError(l.t, err)
	defer partition.Close()
	for range count {
		select {
		case record := <-partition.Messages():
			letters = append(letters, payment{keyOf(record), string(record.Value)})
		case <-time.After(patience):
			require.FailNow(l.t, "a dead letter cannot be read")
		}
	}
	return letters
}

// faultyProducer fails in place of the broker, whose errors would open sarama's breaker for 10 s.
type faultyProducer struct {
	sarama.SyncProducer
	rejectsDeadLetters atomic.Bool
}

func (p *faultyProducer) SendMessage(m *sarama.ProducerMessage) (partition int32, offset int64, err error) {
	if m.Topic == "payments-dead" && p.rejectsDeadLetters.Load() {
		return 0, 0, sarama.ErrNotEnoughReplicas
	}
	return p.SyncProducer.SendMessage(m)
}
