package kvkafka

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

func TestPublisher(t *testing.T) {
	f := newFixture(t, 1)
	config := f.config()
	config.Key = EventKey
	publish, err := NewPublisher(config.Client)
	require.NoError(t, err)
	orderKey := conformance.CheckPublisher(t, publish, NewSource(config), config.Topics[0], sqloutbox.DefaultMaxEventBytes)
	require.Contains(t, orderKey, "conta é 7")

	require.ErrorContains(t, CheckEvent(sqloutbox.Event{Topic: "orders/paid"}), "orders/paid")
	_, err = NewPublisher(f.client(kgo.DisableIdempotentWrite(), kgo.RequiredAcks(kgo.LeaderAck())))
	require.ErrorContains(t, err, "kgo.RequiredAcks")
}

func TestPublisherSeparatesEventsWhoseBatchIsTooLarge(t *testing.T) {
	f := newFixture(t, 1)
	topic := f.config().Topics[0]
	f.recreate(topic, map[string]string{"max.message.bytes": "2000"})
	publish, err := NewPublisher(f.client())
	require.NoError(t, err)
	send := func(i, size int) error {
		body := make([]byte, size)
		rand.Read(body)
		return publish(f.ctx(), sqloutbox.Event{Key: fmt.Sprint(i), Topic: topic, Body: body})
	}
	var sending sync.WaitGroup
	for i := range 2 {
		sending.Go(func() { assert.NoError(t, send(i, 1500)) })
	}
	sending.Wait()
	require.ErrorIs(t, send(2, 3000), kerr.MessageTooLarge)
}

func TestRetriesOfAnUnconfirmedEventDoNotFillTheClient(t *testing.T) {
	f := newFixture(t, 1)
	kafka, e := f.client(), sqloutbox.Event{Key: "k", Topic: f.config().Topics[0]}
	publish, err := NewPublisher(kafka)
	require.NoError(t, err)
	sent, cancel := context.WithCancel(f.ctx())
	defer cancel()
	f.broker.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		f.broker.KeepControl()
		cancel()
		return nil, nil, true // no response
	})
	require.ErrorContains(t, publish(sent, e), "no confirmation")
	for range 5 {
		ctx, cancel := context.WithTimeout(f.ctx(), 10*time.Millisecond)
		require.Error(t, publish(ctx, e))
		cancel()
	}
	require.EqualValues(t, 1, kafka.BufferedProduceRecords())
}

func TestPublisherDoesNotWaitForAMissingTopic(t *testing.T) {
	f := newFixture(t, 1)
	publish, err := NewPublisher(f.client(kgo.UnknownTopicRetries(-1)))
	require.NoError(t, err)
	require.ErrorIs(t, publish(f.ctx(), sqloutbox.Event{Key: "k", Topic: "mistyped"}), kerr.UnknownTopicOrPartition)
}

func TestPublisherWarnsOfCompaction(t *testing.T) {
	f, log := newFixture(t, 1), new(conformance.LogBuffer)
	f.recreate(f.topic, map[string]string{"cleanup.policy": "compact"})
	publish, err := NewPublisherWithOptions(f.client(), PublisherOptions{Logger: log.Logger()})
	require.NoError(t, err)
	for _, topic := range []string{f.topic + deadSuffix, f.topic, f.topic} {
		require.NoError(t, publish(f.ctx(), sqloutbox.Event{Key: "k", OrderKey: "order", Topic: topic}))
	}
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "topic=payments\n") },
		testTimeout, time.Millisecond)
	require.Equal(t, 1, strings.Count(log.String(), "RejectCompaction"), log.String())
}

func TestCompactionCheckRetriesUnlessDenied(t *testing.T) {
	f, log := newFixture(t, 1), new(conformance.LogBuffer)
	f.recreate(f.topic, map[string]string{"cleanup.policy": "compact"})
	check := newCompactionCheck(f.client(), PublisherOptions{Logger: log.Logger()})
	check.retryDelay = time.Millisecond
	publishUntilLogged := func(text string, topics ...string) {
		require.Eventually(t, func() bool {
			for _, topic := range topics {
				check.afterPublish(sqloutbox.Event{OrderKey: "order", Topic: topic})
			}
			return strings.Contains(log.String(), text)
		}, testTimeout, 10*time.Millisecond)
	}
	failOnce := func(failure *kerr.Error, topic string) {
		f.broker.ControlKey(int16(kmsg.DescribeConfigs), func(request kmsg.Request) (kmsg.Response, error, bool) {
			response := request.ResponseKind().(*kmsg.DescribeConfigsResponse)
			response.Resources = []kmsg.DescribeConfigsResponseResource{{ErrorCode: failure.Code}}
			return response, nil, true
		})
		publishUntilLogged(failure.Message, topic)
	}
	failOnce(kerr.TopicAuthorizationFailed, "denied")
	failOnce(kerr.UnknownServerError, f.topic)
	publishUntilLogged("RejectCompaction", "denied", f.topic)
	require.Equal(t, 1, strings.Count(log.String(), "topic=denied"), log.String())
}

func TestRejectCompactionKeepsEvents(t *testing.T) {
	f := newFixture(t, 1)
	f.recreate(f.topic, map[string]string{"cleanup.policy": "compact"})
	publish, err := NewPublisherWithOptions(f.client(), PublisherOptions{RejectCompaction: true})
	require.NoError(t, err)
	event := sqloutbox.Event{Key: "k", OrderKey: "order", Topic: f.topic}
	require.ErrorContains(t, publish(f.ctx(), event), "cleanup.policy=delete")
	f.recreate(f.topic, nil)
	require.Eventually(t, func() bool { return publish(f.ctx(), event) == nil }, testTimeout, 10*time.Millisecond)
}

func TestOnlyRejectCompactionNeedsDescribeConfigs(t *testing.T) {
	f := newFixture(t, 1)
	f.broker.ControlKey(int16(kmsg.DescribeConfigs), func(request kmsg.Request) (kmsg.Response, error, bool) {
		f.broker.KeepControl()
		response := request.ResponseKind().(*kmsg.DescribeConfigsResponse)
		response.Resources = []kmsg.DescribeConfigsResponseResource{{ErrorCode: kerr.TopicAuthorizationFailed.Code}}
		return response, nil, true
	})
	send := func(options PublisherOptions) error {
		publish, err := NewPublisherWithOptions(f.client(), options)
		require.NoError(t, err)
		return publish(f.ctx(), sqloutbox.Event{Key: "k", OrderKey: "order", Topic: f.topic})
	}
	require.NoError(t, send(PublisherOptions{Logger: slog.New(slog.DiscardHandler)}))
	require.ErrorContains(t, send(PublisherOptions{RejectCompaction: true}), "DescribeConfigs")
}

func TestCheckEventRejectsReservedTopics(t *testing.T) {
	for _, topic := range []string{".", ".."} {
		require.ErrorContains(t, CheckEvent(sqloutbox.Event{Topic: topic}), "does not allow")
	}
}
