package kvnats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

func (c Config) validate() error {
	switch tokens := strings.Split(c.DeadLetterSubject, "."); {
	case c.JetStream == nil:
		return errors.New("Config.JetStream is required")
	case c.Stream == "" || c.Consumer == "":
		return errors.New("Config.Stream and Config.Consumer are required")
	case c.Key == nil:
		return errors.New("Config.Key is required")
	case c.DeadLetterSubject == "":
		return errors.New("Config.DeadLetterSubject is required")
	case slices.Contains(tokens, "*") || slices.Contains(tokens, ">"):
		return fmt.Errorf("Config.DeadLetterSubject %q must not contain a wildcard", c.DeadLetterSubject)
	}
	return nil
}

func isMisconfigured(err error) bool {
	return slices.ContainsFunc([]error{
		jetstream.ErrStreamNotFound, jetstream.ErrConsumerNotFound, jetstream.ErrNotPullConsumer,
		jetstream.ErrInvalidStreamName, jetstream.ErrInvalidConsumerName, jetstream.ErrInvalidSubject,
		jetstream.ErrJetStreamNotEnabled, jetstream.ErrJetStreamNotEnabledForAccount,
	}, func(target error) bool { return errors.Is(err, target) })
}

// requestContext applies the client's timeout, which nats.go ignores if ctx has any deadline. Every
// request needs it, because a server without a quorum never responds.
func (c Config) requestContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, c.JetStream.Options().DefaultTimeout)
}

func (s *Source) openConsumer(ctx context.Context) (err error) {
	ctx, cancel := s.config.requestContext(ctx)
	defer cancel()
	if s.consumer, err = s.config.JetStream.Consumer(ctx, s.config.Stream, s.config.Consumer); err != nil {
		return adapter.RequestError(err, isMisconfigured)
	}
	s.settings = s.consumer.CachedInfo().Config
	switch c := s.settings; {
	case c.AckPolicy != jetstream.AckExplicitPolicy:
		return fmt.Errorf("AckPolicy is %v, which acknowledges unfinished messages; use AckExplicit", c.AckPolicy)
	case c.MaxDeliver > 0:
		return fmt.Errorf("MaxDeliver is %d, so worker restarts could drop a message without a dead letter; "+
			"set it to -1 and use client.WithMaxAttempts", c.MaxDeliver)
	case c.HeadersOnly:
		return errors.New("HeadersOnly is set, so dead letters would lose their bodies; unset it")
	case len(c.PriorityGroups) > 0:
		return errors.New("PriorityGroups is not supported; use a consumer without it")
	case c.MaxAckPending > 0 && c.MaxAckPending < s.run.MaxPending:
		s.run.Logger.Warn("failing messages can fill JetStream's MaxAckPending and delay healthy ones; raise it",
			"stream", s.config.Stream, "max_ack_pending", c.MaxAckPending, "max_pending", s.run.MaxPending)
	}
	return nil
}

// heartbeatInterval returns an interval that tolerates one lost heartbeat. If the consumer's
// BackOff is set, JetStream uses those per-delivery timeouts instead of AckWait.
func heartbeatInterval(c jetstream.ConsumerConfig) time.Duration {
	if len(c.BackOff) > 0 {
		return slices.Min(c.BackOff) / 3
	}
	return c.AckWait / 3
}

func (s *Source) checkDeadLetterSubject(ctx context.Context) error {
	stream, err := s.config.deadLetterStream(ctx)
	if err != nil {
		return err
	}
	target := stream.CachedInfo().Config
	name := target.Name
	switch loops, err := s.feedsSource(ctx, target); {
	case err != nil:
		return err
	case loops:
		return fmt.Errorf("it feeds the source stream %q; use a separate stream", s.config.Stream)
	case target.Retention == jetstream.InterestPolicy:
		return fmt.Errorf("stream %q has interest retention, which drops messages that have no consumer; "+
			"use limits or work-queue retention", name)
	case target.NoAck || target.Sealed:
		return fmt.Errorf("stream %q cannot confirm messages because NoAck or Sealed is set; use another stream", name)
	case evicts(target):
		s.run.Logger.Warn("the dead-letter stream's limits delete old messages; remove them or use DiscardNew",
			"stream", name)
	}
	return nil
}

// feedsSource reports whether the target stream is the source stream, or whether its messages are
// copied directly into the source stream.
func (s *Source) feedsSource(ctx context.Context, target jetstream.StreamConfig) (bool, error) {
	stream, err := s.config.stream(ctx, s.config.Stream)
	if err != nil {
		return false, err
	}
	source := stream.CachedInfo().Config
	isTarget := func(origin *jetstream.StreamSource) bool {
		return origin != nil && origin.External == nil && origin.Name == target.Name
	}
	if source.Name == target.Name || isTarget(source.Mirror) || slices.ContainsFunc(source.Sources, isTarget) {
		return true, nil
	}
	if target.RePublish == nil {
		return false, nil
	}
	// This lookup fails if the destination is a template, or if no stream stores that subject.
	name, err := s.config.streamName(ctx, target.RePublish.Destination)
	return err == nil && name == source.Name, nil
}

func (c Config) deadLetterStream(ctx context.Context) (jetstream.Stream, error) {
	name, err := c.streamName(ctx, c.DeadLetterSubject)
	if err != nil {
		return nil, fmt.Errorf("%w; a stream must store this subject", adapter.RequestError(err, isMisconfigured))
	}
	return c.stream(ctx, name)
}

func (c Config) streamName(ctx context.Context, subject string) (string, error) {
	ctx, cancel := c.requestContext(ctx)
	defer cancel()
	return c.JetStream.StreamNameBySubject(ctx, subject)
}

func (c Config) stream(ctx context.Context, name string) (jetstream.Stream, error) {
	ctx, cancel := c.requestContext(ctx)
	defer cancel()
	stream, err := c.JetStream.Stream(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("look up stream %q: %w", name, adapter.RequestError(err, isMisconfigured))
	}
	return stream, nil
}

func evicts(c jetstream.StreamConfig) bool {
	return c.MaxAge > 0 || (c.MaxMsgsPerSubject > 0 && !c.DiscardNewPerSubject) ||
		(c.Discard == jetstream.DiscardOld && (c.MaxMsgs > 0 || c.MaxBytes > 0))
}
