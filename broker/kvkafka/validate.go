package kvkafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

var errClientUsed = errors.New("the client or its options were used by another Run; " +
	"call kvkafka.ClientOptions and kgo.NewClient for each Run")

func (c *Config) checkFields() error {
	switch {
	case c.Client == nil:
		return errors.New("Config.Client is required")
	case len(c.Topics) == 0:
		return errors.New("Config.Topics is required")
	case c.Key == nil:
		return errors.New("Config.Key is required")
	case c.DeadLetterTopic == "":
		return errors.New("Config.DeadLetterTopic is required")
	case slices.Contains(c.Topics, c.DeadLetterTopic):
		return fmt.Errorf("dead-letter topic %q is also in Config.Topics; use a separate topic", c.DeadLetterTopic)
	case groupOf(c.Client) == "":
		return errors.New("the client has no consumer group; pass kgo.ConsumerGroup to kvkafka.ClientOptions")
	}
	return nil
}

func (c *Config) validate(ctx context.Context, logger *slog.Logger) error {
	if err := c.checkFields(); err != nil {
		return err
	}
	if err := cmp.Or(checkConsumerOptions(ctx, c.Client), checkProducerOptions(c.Client)); err != nil {
		return err
	}
	for _, topic := range append([]string{c.DeadLetterTopic}, c.Topics...) {
		if _, err := describeTopic(ctx, c.Client, topic); err != nil {
			return fmt.Errorf("look up topic %q, which must exist: %w", topic, adapter.RequestError(err, isMisconfigured))
		}
	}
	return c.checkDeadLetterTopic(ctx, logger.With("topic", c.DeadLetterTopic))
}

func (c *Config) checkDeadLetterTopic(ctx context.Context, logger *slog.Logger) error {
	const policy, retention, minInSync = "cleanup.policy", "retention.ms", "min.insync.replicas"
	settings, err := topicSettings(ctx, c.Client, c.DeadLetterTopic, policy, retention, minInSync)
	if err == nil && settings[policy].value == "" {
		err = errors.New("the broker did not report " + policy)
	}
	if err != nil { // consumers often lack the DescribeConfigs permission
		logger.Warn("cannot verify that the dead-letter topic is not compacted", "error", err)
		return nil
	}
	if strings.Contains(settings[policy].value, "compact") {
		return fmt.Errorf("dead-letter topic %q keeps only one record per key; set cleanup.policy=delete", c.DeadLetterTopic)
	}
	if s := settings[retention]; s.inherited && s.value != "-1" {
		logger.Warn("Kafka deletes dead letters after the broker's default retention; set the topic's retention.ms",
			"retention_ms", s.value)
	}
	if settings[minInSync].value == "1" && isReplicated(ctx, c.Client, c.DeadLetterTopic) {
		logger.Warn("one broker's failure can lose a dead letter; set the topic's min.insync.replicas to at least 2")
	}
	return nil
}

func isReplicated(ctx context.Context, kafka *kgo.Client, name string) bool {
	topic, err := describeTopic(ctx, kafka, name)
	return err == nil && len(topic.Partitions) > 0 && len(topic.Partitions[0].Replicas) > 1
}

func checkConsumerOptions(ctx context.Context, kafka *kgo.Client) error {
	start, _ := kafka.OptValue(kgo.ConsumeStartOffset).(kgo.Offset)
	reset, _ := kafka.OptValue(kgo.ConsumeResetOffset).(kgo.Offset)
	switch member := memberOf(kafka); {
	case member == nil:
		return errors.New("the client could commit unprocessed records; create it with kvkafka.ClientOptions")
	case member.source.Load() != nil:
		return errClientUsed
	case len(kafka.GetConsumeTopics()) > 0 || kafka.OptValue(kgo.ConsumeRegex) == true:
		return errors.New("the client is already subscribed; replace kgo.ConsumeTopics with Config.Topics")
	case !callsMember(ctx, kafka, kgo.OnPartitionsRevoked) || !callsMember(ctx, kafka, kgo.OnPartitionsLost):
		return errors.New("the source must handle rebalances; remove kgo.OnPartitionsRevoked and kgo.OnPartitionsLost")
	case followsLogEnd(start):
		return errors.New("the start offset depends on the end of the log, so a restart before the first commit " +
			"would skip records; set kgo.ConsumeStartOffset to AtStart or to a fixed time with AfterMilli")
	case followsLogEnd(reset) && reset != kgo.NoResetOffset():
		return errors.New("the reset offset depends on the end of the log, so a consumer that falls behind " +
			"retention would skip the remaining records; remove kgo.ConsumeResetOffset")
	}
	return nil
}

func followsLogEnd(offset kgo.Offset) bool {
	at := offset.EpochOffset().Offset
	return at == kgo.NewOffset().AtEnd().EpochOffset().Offset || at == kgo.LookbackOffset(0).EpochOffset().Offset
}

func checkProducerOptions(kafka *kgo.Client) error {
	switch {
	case kafka.OptValue(kgo.RequiredAcks) != kgo.AllISRAcks():
		return errors.New("records could be lost unless all in-sync replicas confirm them; remove kgo.RequiredAcks")
	case kafka.OptValue(kgo.TransactionalID) != "":
		return errors.New("the adapter does not use Kafka transactions; remove kgo.TransactionalID")
	case kafka.OptValue(kgo.ManualFlushing) == true:
		return errors.New("records would never be sent; remove kgo.ManualFlushing")
	case kafka.OptValue(kgo.DefaultProduceTopicAlways) == true:
		return errors.New("records would go to the wrong topic; remove kgo.DefaultProduceTopicAlways")
	}
	return nil
}

func isMisconfigured(err error) bool {
	return isFatal(err) || errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.InvalidTopicException)
}

type topicSetting struct {
	value     string
	inherited bool // from the broker
}

func topicSettings(ctx context.Context, kafka *kgo.Client, topic string, names ...string) (map[string]topicSetting, error) {
	request := kmsg.NewPtrDescribeConfigsRequest()
	request.Resources = []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ConfigNames: names},
	}
	response, err := request.RequestWith(ctx, kafka)
	if err != nil {
		return nil, err
	}
	settings := map[string]topicSetting{}
	for _, resource := range response.Resources {
		if err := kerr.ErrorForCode(resource.ErrorCode); err != nil {
			return nil, err
		}
		for _, setting := range resource.Configs {
			if setting.Value != nil {
				settings[setting.Name] = topicSetting{*setting.Value, setting.Source != kmsg.ConfigSourceDynamicTopicConfig}
			}
		}
	}
	return settings, nil
}
