// Package kvsqs connects [consume.Run] to an Amazon SQS standard or FIFO queue.
//
// The source extends a message's visibility timeout until the message is applied or copied to the
// dead-letter queue, and then deletes it. Retries happen in the worker, so they do not count
// towards the queue's maxReceiveCount. On a FIFO queue, each message group is handled in order.
// The same source lets [consume.Replay] read the dead-letter queue.
package kvsqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	// minVisibility is the lowest visibility timeout that the source uses. It leaves time for a
	// heartbeat even if the queue's own timeout is 0.
	minVisibility = 5 * time.Second
	// minReceiveCount is the lowest maxReceiveCount that Open accepts without a warning. Every
	// crash or restart of a worker counts against all the healthy messages that it held.
	minReceiveCount = 100
)

// Config configures a [Source]. All fields except Prepare, OrderKey and RequeueSkipped are required.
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
	// Key and Prepare can return [consume.RetryLater] to be called again instead.
	Prepare func(types.Message, *consume.Message) error
	// OrderKey returns a key, such as an account, whose messages one worker handles one at a time,
	// in the order in which it received them. An empty key imposes no order. On a FIFO queue the
	// message group takes precedence: the key applies only if a group's messages all share it.
	OrderKey func(types.Message) string
	// RequeueSkipped lets a replay move skipped dead letters to the back of their FIFO message group,
	// if 10 of them hide the rest. An incomplete replay can then change their order.
	RequeueSkipped bool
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

// Source is a [consume.Source] for one queue. It serves one Run call at a time.
type Source struct {
	config      Config
	run         consume.SourceConfig
	queue       queue
	deadLetters queue
	receiver    *receiver // nil until the source is open
}

var _ consume.DeadLetterSource = (*Source)(nil)

// NewSource returns a source to pass to [consume.Run] or [consume.Replay], which
// validate config.
func NewSource(config Config) *Source { return &Source{config: config} }

// Open reads the attributes of both queues, and checks that the dead-letter queue is suitable.
func (s *Source) Open(ctx context.Context, run consume.SourceConfig) error {
	if err := s.describe(ctx, run); err != nil {
		return adapter.OpenError("kvsqs", err)
	}
	s.receiver = newReceiver(s.config.Client, s.config.QueueURL, max(s.queue.visibility, minVisibility), s.run.Logger)
	if count, err := s.queue.redrive.MaxReceiveCount.Int64(); err == nil && count < minReceiveCount {
		s.receiver.logger.Warn("worker restarts can dead-letter healthy messages; raise the queue's maxReceiveCount",
			"max_receive_count", count, "recommended_minimum", minReceiveCount)
	}
	return nil
}

func (s *Source) describe(ctx context.Context, run consume.SourceConfig) (err error) {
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
	s.run = run
	s.run.Logger = cmp.Or(run.Logger, slog.Default())
	s.warnOfMessageLoss()
	return nil
}

func (s *Source) warnOfMessageLoss() {
	for _, q := range []queue{s.queue, s.deadLetters} {
		if q.retention > 0 && q.retention < maxRetention {
			s.run.Logger.Warn("SQS deletes old messages even if they were not handled; raise the queue's MessageRetentionPeriod",
				"queue", q.name(), "retention", q.retention, "maximum", maxRetention)
		}
	}
	if s.deadLetters.redrive.DeadLetterTargetARN != "" {
		s.run.Logger.Warn("replays can make SQS move dead letters away; remove the dead-letter queue's RedrivePolicy",
			"queue", s.deadLetters.name())
	}
}

// Receive returns up to 10 messages. It retries network failures, throttling and server errors, and
// fails if the queue is deleted or access to it is denied. It waits while deletions or heartbeats
// are falling behind.
func (s *Source) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
	messages, err := s.receiver.receive(ctx, limit)
	if err != nil {
		return nil, err
	}
	return s.envelopes(messages, s.envelope), nil
}

// Close cancels the requests that are still in flight. No message depends on them, because an
// acknowledgement returns only after SQS has responded.
func (s *Source) Close(context.Context) error {
	if s.receiver != nil {
		s.receiver.close()
	}
	return nil
}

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
