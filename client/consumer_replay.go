package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/internal/store"
)

// Replay runs h over this consumer's messages in the dead-letter target of source, and returns when
// it has seen those that were there at the start. Give it the same source configuration, consumer
// options and handler as [Consumer.Run]. Nothing is republished, so no other subscriber sees the
// messages again, and workers may keep running.
//
// Replay checks the inbox before it runs h, and never readmits a message: first retry the rejected
// messages ([Inbox.Retry]) and resolve the uncertain ones. It acknowledges a dead letter when the
// message has been applied. It leaves all others intact, logs each one, and counts it under a
// [SkipReason]; that is not an error. A message that fails again is not retried.
//
// Replay is safe to interrupt and to repeat. It returns an error if it did not reach the end, for
// example because the consumer is paused, or could not remove a dead letter. It also stops when 5
// messages in a row fail after they may have had an external side effect, unless [WithBreaker] is
// 0. The report is valid in either case.
func (c *Consumer) Replay(
	ctx context.Context, source DeadLetterSource, h Handler, options ...RunOption,
) (ReplayReport, error) {
	if err := checkRunArguments(source, h, options); err != nil {
		return ReplayReport{}, err
	}
	consumer, err := c.forRun(ctx)
	if err != nil {
		return ReplayReport{}, err
	}
	defer consumer.calls.warnOfOutages(consumer.logger())()
	s, err := consumer.replayStore(ctx, h)
	if err != nil {
		return ReplayReport{}, err
	}
	return ReplayStore(ctx, s, source, options...)
}

func (c *Consumer) replayStore(ctx context.Context, h Handler) (store.Store[Message], error) {
	s := c.store(h)
	retention, err := c.retention(ctx)
	s.CanReplay = func(ctx context.Context, m Message, age time.Duration) (bool, error) {
		if age < retention {
			return true, nil
		}
		// An older message is safe only if it still has a record, such as the one that Retry
		// creates. A completed record must not be able to expire before the attempt.
		c.calls.begin()
		r, err := c.client.Inbox().Message(ctx, c.name, m.Key)
		c.calls.end(ctx.Err() == nil)
		if errors.Is(err, ErrNotFound) || r.State == MessageUnrecorded {
			return false, nil
		}
		return r.State != MessageCompleted || r.Age < retention/2, err
	}
	return s, err
}

// retention returns how long the cluster retains this consumer's keys.
func (c *Consumer) retention(ctx context.Context) (time.Duration, error) {
	c.calls.begin()
	consumer, err := c.client.Inbox().Consumer(ctx, c.name)
	c.calls.end(ctx.Err() == nil)
	if !errors.Is(err, ErrNotFound) {
		return consumer.Retention, err
	}
	settings, err := c.client.Settings(ctx)
	if err != nil {
		return 0, fmt.Errorf("replay: consumer %q is unknown, and the default retention is not readable: %w", c.name, err)
	}
	return between(0, settingValues(settings)["inbox_retention_ms"]), nil
}
