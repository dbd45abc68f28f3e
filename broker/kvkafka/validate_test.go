package kvkafka

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
)

func TestOpenRejectsInvalidConfig(t *testing.T) {
	f := newFixture(t, 1)
	require.NoError(t, f.broker.CreateTopic("compacted", 1, map[string]string{"cleanup.policy": "compact,delete"}))
	for want, change := range map[string]func(*Config){
		"Client is required":          func(c *Config) { c.Client = nil },
		"Topics is required":          func(c *Config) { c.Topics = nil },
		"Key is required":             func(c *Config) { c.Key = nil },
		"DeadLetterTopic is required": func(c *Config) { c.DeadLetterTopic = "" },
		"use a separate topic":        func(c *Config) { c.DeadLetterTopic = f.topic },
		`"missing", which must exist`: func(c *Config) { c.DeadLetterTopic = "missing" },
		`"typo", which must exist`:    func(c *Config) { c.Topics = append(c.Topics, "typo") },
		"cleanup.policy=delete":       func(c *Config) { c.DeadLetterTopic = "compacted" },
		"no consumer group":           func(c *Config) { c.Client = f.client() },
		"commit unprocessed records":  func(c *Config) { c.Client = f.client(kgo.ConsumerGroup(f.topic)) },
	} {
		config := f.config()
		change(&config)
		_, err := f.tryOpen(config)
		conformance.RequireOpenError(t, err, client.CodeInvalidOption, want)
	}
	require.Nil(t, f.broker.GroupInfo(f.topic), "a rejected source joined the group")
}

func TestOpenWarnsAboutSettingsThatLoseDeadLetters(t *testing.T) {
	broker, err := kfake.NewCluster(kfake.NumBrokers(3))
	require.NoError(t, err)
	t.Cleanup(broker.Close)
	f := createTopics(t, broker, "payments", 1)
	warnings := func(topic string, settings map[string]string) string {
		require.NoError(t, f.broker.CreateTopic(topic, 1, settings))
		var log strings.Builder
		config := f.config()
		config.DeadLetterTopic = topic
		require.NoError(t, config.validate(f.ctx(), slog.New(slog.NewTextHandler(&log, nil))))
		return log.String()
	}
	require.Regexp(t, `(?s)retention\.ms.*min\.insync\.replicas`, warnings("defaults", nil))
	require.Empty(t, warnings("chosen", map[string]string{"retention.ms": "86400000", "min.insync.replicas": "2"}))
}

func TestOpenRejectsUnsafeClientOptions(t *testing.T) {
	f := newFixture(t, 1)
	callback := func(context.Context, *kgo.Client, map[string][]int32) {}
	start, end := kgo.NewOffset().AtStart(), kgo.NewOffset().AtEnd()
	for want, opts := range map[string][]kgo.Opt{
		"kgo.ConsumeTopics":             {kgo.ConsumeTopics("other")},
		"already subscribed":            {kgo.ConsumeRegex()},
		"kgo.OnPartitionsRevoked":       {kgo.OnPartitionsRevoked(callback)},
		"kgo.OnPartitionsLost":          {kgo.OnPartitionsLost(callback)},
		"kgo.ConsumeStartOffset":        {kgo.ConsumeStartOffset(end)},
		"the start offset":              {kgo.ConsumeStartOffset(kgo.LookbackOffset(time.Hour))},
		"kgo.ConsumeResetOffset":        {kgo.ConsumeStartOffset(start), kgo.ConsumeResetOffset(end)},
		"kgo.RequiredAcks":              {kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()},
		"all in-sync replicas":          {kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite()},
		"kgo.TransactionalID":           {kgo.TransactionalID("worker")},
		"kgo.ManualFlushing":            {kgo.ManualFlushing()},
		"kgo.DefaultProduceTopicAlways": {kgo.DefaultProduceTopicAlways()},
	} {
		_, err := f.tryOpen(f.config(opts...))
		conformance.RequireOpenError(t, err, client.CodeInvalidOption, want)
	}
}

func TestOpenAcceptsAFixedStartTime(t *testing.T) {
	f := newFixture(t, 1)
	records := numbered(2)
	records[0].Timestamp = time.Now().Add(-2 * time.Hour)
	f.produce(records)
	start := kgo.NewOffset().AfterMilli(time.Now().Add(-time.Hour).UnixMilli())
	source := f.open(kgo.ConsumeStartOffset(start), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	require.Equal(t, "1", f.receive(source, 1)[0].Message.Key)
}

func TestOpenRejectsAUsedClient(t *testing.T) {
	f := newFixture(t, 1)
	_, err := f.tryOpen(f.open().config)
	require.ErrorIs(t, err, errClientUsed)
}

func TestDocumentedPermissionsAreSufficient(t *testing.T) {
	t.Parallel()
	allow := func(operation kmsg.ACLOperation, resource kmsg.ACLResourceType, name string) kfake.ACL {
		return kfake.ACL{Allow: true, Operation: operation, Resource: resource, Name: name,
			Pattern: kmsg.ACLResourcePatternTypeLiteral}
	}
	login := func(user string) kgo.Opt { return kgo.SASL(plain.Auth{User: user, Pass: "test"}.AsMechanism()) }
	broker := startBroker(t, kfake.EnableSASL(), kfake.EnableACLs(), kfake.Superuser("PLAIN", "admin", "test"),
		kfake.User("PLAIN", "worker", "test",
			allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeGroup, "payments"),
			allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "payments"),
			allow(kmsg.ACLOperationWrite, kmsg.ACLResourceTypeTopic, "payments"+deadSuffix)),
		kfake.User("PLAIN", "operator", "test",
			allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeGroup, "payments.replay.debits"),
			allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "payments"+deadSuffix)))
	f := createTopics(t, broker, "payments", 1)
	f.produce(numbered(1), login("admin"))
	source := f.open(login("worker"))
	envelope := f.receive(source, 1)[0]
	require.NoError(t, envelope.Settler.DeadLetter(f.ctx(), errors.New("malformed")))
	f.ack(envelope)
	require.Equal(t, 1, f.flush(source))

	err := source.DeadLetters().Open(f.ctx(), client.SourceConfig{Consumer: "debits"})
	conformance.RequireOpenError(t, err, client.CodeInvalidOption, "AUTHORIZATION_FAILED")
	require.ErrorContains(t, err, `"payments.replay.debits": grant the Read permission`)
	operator := f.config(login("operator"))
	require.Equal(t, []string{"0"}, f.replay(operator, "debits"))
	require.Empty(t, f.replay(operator, "debits"))
}
