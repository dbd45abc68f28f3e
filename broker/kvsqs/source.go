// Package kvsqs connects [client.Consumer.Run] to an Amazon SQS standard or FIFO queue.
//
// The source extends a message's visibility timeout until the message is applied or copied to the
// dead-letter queue, and then deletes it. Retries happen in the worker, so they do not count
// towards the queue's maxReceiveCount. On a FIFO queue, each message group is handled in order.
package kvsqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client"
)

const (
	maxBatchSize = 10
	// pollWait is the duration of a long poll. It is short because a shutdown waits up to pollGrace
	// for the last poll to finish.
	pollWait    = 2 * time.Second
	pollGrace   = 2 * pollWait
	pollTimeout = 30 * time.Second
	// minVisibility is the lowest visibility timeout that the source uses. It leaves time for a
	// heartbeat even if the queue's own timeout is 0.
	minVisibility = 5 * time.Second
	// minReceiveCount is the lowest maxReceiveCount that Open accepts without a warning.
	minReceiveCount = 5
)

// Config configures a [Source]. All fields except Prepare are required.
type Config struct {
	// Client accesses both queues.
	Client *sqs.Client
	// QueueURL is the queue to consume.
	QueueURL string
	// DeadLetterQueueURL is the existing queue for messages that cannot be applied.
	DeadLetterQueueURL string
	// Key returns a message's business key. An error or an empty key dead-letters the message. Do
	// not use MessageId, which changes when a producer resends the message.
	Key func(types.Message) (string, error)
	// Prepare sets other fields of the message, such as Entity. An error dead-letters the message.
	Prepare func(types.Message, *client.Message) error
}

func (c Config) validate() error {
	switch {
	case c.Client == nil:
		return errors.New("Config.Client is required")
	case c.Key == nil:
		return errors.New("Config.Key is required")
	case c.QueueURL == "":
		return errors.New("Config.QueueURL is required")
	case c.DeadLetterQueueURL == "":
		return errors.New("Config.DeadLetterQueueURL is required")
	}
	return nil
}

// Source is a [client.Source] for one queue. It serves one Run call at a time.
type Source struct {
	config      Config
	consumer    string
	logger      *slog.Logger
	queue       queue
	deadLetters queue
	visibility  time.Duration
}

var _ client.Source = (*Source)(nil)

// NewSource returns a source to pass to [client.Consumer.Run], which validates config.
func NewSource(config Config) *Source { return &Source{config: config} }

// Open reads the attributes of both queues, and checks that the dead-letter queue is suitable.
func (s *Source) Open(ctx context.Context, run client.SourceConfig) error {
	return adapter.OpenError("kvsqs", s.open(ctx, run))
}

func (s *Source) open(ctx context.Context, run client.SourceConfig) (err error) {
	if err := s.config.validate(); err != nil {
		return err
	}
	if s.queue, err = describeQueue(ctx, s.config.Client, s.config.QueueURL); err != nil {
		return fmt.Errorf("open queue %q: %w", s.config.QueueURL, err)
	}
	if s.deadLetters, err = describeQueue(ctx, s.config.Client, s.config.DeadLetterQueueURL); err == nil {
		err = checkDeadLetterQueue(s.queue, s.deadLetters)
	}
	if err != nil {
		return fmt.Errorf("open dead-letter queue %q: %w", s.config.DeadLetterQueueURL, err)
	}
	s.consumer = run.Consumer
	s.logger = cmp.Or(run.Logger, slog.Default()).With("queue", s.config.QueueURL)
	s.visibility = max(s.queue.visibility, minVisibility)
	if count, err := s.queue.redrive.MaxReceiveCount.Int64(); err == nil && count < minReceiveCount {
		s.logger.Warn("worker restarts can dead-letter healthy messages; raise the queue's maxReceiveCount",
			"max_receive_count", count, "recommended_minimum", minReceiveCount)
	}
	return nil
}

// Receive returns up to 10 messages. It retries network failures, throttling and server errors, and
// fails if the queue is deleted or access to it is denied.
func (s *Source) Receive(ctx context.Context, limit int) ([]client.Envelope, error) {
	var backoff adapter.Backoff
	for {
		messages, err := s.poll(ctx, limit)
		switch {
		case err == nil:
			return s.envelopes(messages), nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case isPermanent(err):
			return nil, fmt.Errorf("kvsqs: receive from queue %q: %w", s.config.QueueURL, err)
		}
		s.logger.Warn("cannot receive from SQS; retrying", "error", err)
		if err := backoff.Wait(ctx); err != nil {
			return nil, err
		}
	}
}

// poll runs one long poll, and lets the request finish even after ctx is cancelled. SQS continues
// an abandoned long poll, so the messages that it selected would otherwise stay hidden for a whole
// visibility timeout.
func (s *Source) poll(ctx context.Context, limit int) ([]types.Message, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	request, cancel := context.WithTimeout(context.WithoutCancel(ctx), pollTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(pollGrace, cancel) })
	defer stop()
	output, err := s.config.Client.ReceiveMessage(request, &sqs.ReceiveMessageInput{
		QueueUrl:                    &s.config.QueueURL,
		MaxNumberOfMessages:         int32(min(limit, maxBatchSize)),
		WaitTimeSeconds:             seconds(pollWait),
		VisibilityTimeout:           seconds(s.visibility),
		MessageAttributeNames:       []string{"All"},
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{types.MessageSystemAttributeNameAll},
	})
	if err != nil {
		return nil, err
	}
	return output.Messages, nil
}

func (s *Source) envelopes(messages []types.Message) []client.Envelope {
	envelopes := make([]client.Envelope, len(messages))
	// The messages of a group share one ownership context, so that no message is processed ahead of
	// an earlier message whose visibility timeout has expired.
	groups := map[string]ownership{}
	for i, message := range messages {
		envelope := adapter.NewEnvelope(message, []byte(aws.ToString(message.Body)), s.config.Key, s.config.Prepare)
		if s.queue.fifo {
			envelope.OrderKey = message.Attributes[groupAttribute]
		}
		owned, ok := groups[envelope.OrderKey]
		if !ok || envelope.OrderKey == "" {
			owned.ctx, owned.lose = context.WithCancel(context.Background())
			groups[envelope.OrderKey] = owned
		}
		envelope.Ownership = owned.ctx
		envelope.HeartbeatInterval = s.visibility / 3
		envelope.Settler = newSettler(s, message, owned)
		envelopes[i] = envelope
	}
	return envelopes
}

// Close does nothing, because the source buffers no messages or acknowledgements.
func (*Source) Close(context.Context) error { return nil }

// isPermanent reports whether only an operator can fix err. Unknown errors are retried. So are
// expired credentials, because the SDK refreshes them.
func isPermanent(err error) bool {
	failure, ok := errors.AsType[smithy.APIError](err)
	if !ok {
		return false
	}
	switch failure.(type) {
	case *types.QueueDoesNotExist, *types.InvalidAddress, *types.InvalidSecurity, *types.UnsupportedOperation,
		*types.KmsAccessDenied, *types.KmsDisabled, *types.KmsNotFound, *types.KmsInvalidKeyUsage:
		return true
	}
	switch failure.ErrorCode() {
	case "AccessDenied", "AccessDeniedException", "InvalidClientTokenId", "AWS.SimpleQueueService.NonExistentQueue":
		return true
	}
	return false
}

func seconds(d time.Duration) int32 { return int32(d / time.Second) }
