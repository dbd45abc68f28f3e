package kvrabbitmq

import (
	"cmp"
	"context"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// screen checks each message against MaxRedeliveries as it arrives. The check cannot be done in
// Receive: while the handlers are blocked, Run never requests the prefetched messages, but the
// broker still counts their deliveries. The channel sends never block, because each channel can
// buffer all prefetched messages.
//
// When ctx is done, prefetched messages may still be in flight. Screening then continues until none
// over the limit has arrived for the quietPeriod, but for at most one more prefetch of them.
func (s *subscription) screen(ctx context.Context, deliveries <-chan amqp.Delivery, overLimit chan<- *amqp.Delivery) {
	defer close(overLimit)
	var quiet <-chan time.Time
	for remaining, done := cap(s.ready), ctx.Done(); remaining > 0; {
		select {
		case message, open := <-deliveries:
			if !open {
				return
			}
			if s.route(&message, overLimit) && quiet != nil {
				remaining, quiet = remaining-1, time.After(quietPeriod)
			}
		case <-done:
			done, quiet = nil, time.After(quietPeriod)
		case <-quiet:
			return
		}
	}
}

// route passes a message on, and reports whether it is over the limit.
func (s *subscription) route(message *amqp.Delivery, overLimit chan<- *amqp.Delivery) bool {
	target := overLimit
	if s.config.checkRedeliveries(*message) == nil {
		target = s.ready
	}
	select {
	case target <- message:
	case <-s.alive.Done():
	}
	return target == overLimit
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
// and empty, or when the subscription is lost. It works in batches, because a stop does not last
// long enough for one round trip per prefetched message.
func (s *subscription) deadLetterAll(overLimit <-chan *amqp.Delivery) {
	defer close(s.screened)
	warned := false
	for first := range overLimit {
		if !warned {
			s.logger.Warn("moving messages that exceed MaxRedeliveries to the dead-letter queue")
			warned = true
		}
		batch := []failedMessage{{*first, s.config.checkRedeliveries(*first)}}
		for len(batch) < maxBatch && len(overLimit) > 0 {
			message := *<-overLimit
			batch = append(batch, failedMessage{message, s.config.checkRedeliveries(message)})
		}
		if err := s.deadLetter(batch); err != nil {
			s.abort(err)
			return
		}
	}
}

// deadLetter retries until the broker has confirmed every copy. After a failure it starts again with
// a single message, because each unconfirmed copy may still be stored, as a duplicate.
func (s *subscription) deadLetter(batch []failedMessage) error {
	var backoff adapter.Backoff
	for size := len(batch); len(batch) > 0; {
		var unstored []failedMessage
		var cause error
		for i, err := range s.deadLetters.store(s.alive, batch[:size]...) {
			if err != nil {
				unstored, cause = append(unstored, batch[i]), err
			} else if err := s.channel.Ack(batch[i].message.DeliveryTag, false); err != nil {
				return err
			}
		}
		batch = append(unstored, batch[size:]...)
		if size = min(2*size, len(batch)); cause == nil {
			continue
		}
		if s.alive.Err() == nil {
			s.logger.Warn("failed to publish a dead letter; keeping the message", "error", cause)
		}
		if err := backoff.Wait(s.alive); err != nil {
			return err
		}
		size = 1
	}
	return nil
}
