package kvrabbitmq

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// screen checks each message against MaxRedeliveries as it arrives. The check cannot be done in
// Receive: while the handlers are blocked, Run never requests the prefetched messages, but the
// broker still counts their deliveries. The channel sends never block, because each channel can
// buffer all prefetched messages.
func (s *subscription) screen(ctx context.Context, deliveries <-chan amqp.Delivery, overLimit chan<- *amqp.Delivery) {
	defer close(overLimit)
	for message := range untilQuiet(ctx, deliveries, cap(s.ready)) {
		target := overLimit
		if s.config.checkRedeliveries(message) == nil {
			target = s.ready
		}
		select {
		case target <- &message:
		case <-s.alive.Done():
		}
	}
}

// untilQuiet yields deliveries until ctx is done. The prefetched ones may still be in flight then,
// so it continues with up to that many, until none has arrived for the quietPeriod.
func untilQuiet(ctx context.Context, deliveries <-chan amqp.Delivery, prefetch int) iter.Seq[amqp.Delivery] {
	return func(yield func(amqp.Delivery) bool) {
		for remaining, done := prefetch, ctx.Done(); remaining > 0; {
			var quiet <-chan time.Time
			if done == nil {
				quiet = time.After(quietPeriod)
				remaining--
			}
			select {
			case message, open := <-deliveries:
				if !open || !yield(message) {
					return
				}
			case <-done:
				done = nil
			case <-quiet:
				return
			}
		}
	}
}

func (c Config) checkRedeliveries(message amqp.Delivery) error {
	limit := int64(cmp.Or(c.MaxRedeliveries, defaultMaxRedeliveries))
	if count := deliveryCount(message); limit > 0 && count > limit {
		return fmt.Errorf("redelivered %d times (MaxRedeliveries is %d); replay it to retry", count, limit)
	}
	return nil
}

// deliveryCount returns how often a quorum queue has delivered the message before.
func deliveryCount(message amqp.Delivery) int64 {
	if !message.Redelivered {
		return 0 // On a first delivery, the header can only be left over from another queue.
	}
	count, _ := message.Headers[deliveryCountHeader].(int64)
	return count
}

// deadLetterAll dead-letters the messages from overLimit. It returns when that channel is closed
// and empty, or when the subscription is lost.
func (s *subscription) deadLetterAll(overLimit <-chan *amqp.Delivery) {
	defer close(s.screened)
	warned := false
	for message := range overLimit {
		if !warned {
			s.logger.Warn("moving messages that exceed MaxRedeliveries to the dead-letter queue")
			warned = true
		}
		if err := s.deadLetter(*message); err != nil {
			s.abort(err)
			return
		}
	}
}

// deadLetter retries until the broker confirms the copy, and then acknowledges the original.
func (s *subscription) deadLetter(message amqp.Delivery) error {
	settler, reason := s.settler(message), s.config.checkRedeliveries(message)
	var backoff adapter.Backoff
	for {
		err := settler.DeadLetter(s.alive, reason)
		if err == nil {
			return settler.Ack(s.alive)
		}
		if s.alive.Err() == nil {
			s.logger.Warn("failed to publish a dead letter; keeping the message", "error", err)
		}
		if err := backoff.Wait(s.alive); err != nil {
			return err
		}
	}
}
