package kvkafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

const (
	policyTimeout = 30 * time.Second
	policyMaxAge  = time.Second
)

// compactionCheck finds topics on which an event can replace an earlier one with the same order key.
type compactionCheck struct {
	reject     bool
	retryDelay time.Duration // after a failed examination
	logger     *slog.Logger
	compacted  adapter.Cache[bool] // by topic
	examined   sync.Map            // the topics that need no further warning
}

func newCompactionCheck(kafka *kgo.Client, options PublisherOptions) *compactionCheck {
	isCompacted := func(ctx context.Context, topic string) (bool, error) {
		const policy = "cleanup.policy"
		ctx, cancel := context.WithTimeout(ctx, policyTimeout)
		defer cancel()
		settings, err := topicSettings(ctx, kafka, topic, policy)
		return strings.Contains(settings[policy].value, "compact"), err
	}
	return &compactionCheck{
		reject: options.RejectCompaction, logger: cmp.Or(options.Logger, slog.Default()), retryDelay: time.Minute,
		compacted: adapter.Cache[bool]{Load: isCompacted, MaxAge: policyMaxAge},
	}
}

func (c *compactionCheck) beforePublish(ctx context.Context, e sqloutbox.Event) error {
	if !c.reject || e.OrderKey == "" {
		return nil
	}
	switch compacted, err := c.compacted.Get(ctx, e.Topic); {
	case err != nil:
		return fmt.Errorf("RejectCompaction needs a reachable broker, the topic, and the DescribeConfigs permission: %w", err)
	case compacted:
		return errors.New("compaction would keep only the last event of each order key; set cleanup.policy=delete")
	}
	return nil
}

// afterPublish examines each topic once, in the background, because compaction may be intended.
func (c *compactionCheck) afterPublish(e sqloutbox.Event) {
	if c.reject || e.OrderKey == "" {
		return
	}
	if _, examined := c.examined.LoadOrStore(e.Topic, true); !examined {
		go c.report(e.Topic)
	}
}

func (c *compactionCheck) report(topic string) {
	switch compacted, err := c.compacted.Get(context.Background(), topic); {
	case errors.Is(err, kgo.ErrClientClosed):
	case isAny(err, kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed):
		c.logger.Info("cannot verify that a Kafka topic is not compacted; that needs the DescribeConfigs permission",
			"topic", topic, "err", err)
	case err != nil:
		c.logger.Info("cannot verify that a Kafka topic is not compacted; a later event repeats the check",
			"topic", topic, "err", err)
		time.AfterFunc(c.retryDelay, func() { c.examined.Delete(topic) })
	case compacted:
		c.logger.Warn("Kafka's compaction keeps only the last event of each order key; set cleanup.policy=delete, "+
			"or keep the events with kvkafka.PublisherOptions.RejectCompaction", "topic", topic)
	}
}
