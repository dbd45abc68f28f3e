package kvsqs

import (
	"fmt"
	"maps"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client"
)

// restore converts a dead letter to the message that the source queue delivered. It removes the
// identifiers that belong to the copy, because a key that is derived from one would be unknown to
// the inbox, and the message could be applied twice.
func (s *Source) restore(letter types.Message) types.Message {
	m := letter
	m.MessageId, m.MD5OfMessageAttributes = new(""), nil
	m.Attributes, m.MessageAttributes = map[string]string{}, maps.Clone(letter.MessageAttributes)
	for _, name := range []string{groupAttribute, traceAttribute, sentAttribute, receiveCountAttribute} {
		if value, ok := letter.Attributes[name]; ok {
			m.Attributes[name] = value
		}
	}
	if !s.queue.fifo && m.Attributes[groupAttribute] == letter.Attributes[deduplicationAttribute] {
		delete(m.Attributes, groupAttribute) // It was added only because the dead-letter queue is FIFO.
	}
	for name, original := range map[string]string{deduplicationAttribute: originalIDAttribute, sentAttribute: originalTimeAttribute} {
		if value := label(letter, original); value != "" {
			m.Attributes[name] = value
		}
	}
	delete(m.MessageAttributes, originalIDAttribute)
	for _, name := range failureLabels {
		delete(m.MessageAttributes, name)
	}
	return m
}

// describeCopy returns the origin of a dead letter.
func (s *Source) describeCopy(letter types.Message) client.DeadLetterCopy {
	description := client.DeadLetterCopy{
		ID:       aws.ToString(letter.MessageId),
		Consumer: adapter.LabeledConsumer(label(letter, adapter.ConsumerHeader), s.run),
	}
	// The Key function and the handler may not understand a message from another source queue.
	if arn := letter.Attributes[redriveSourceAttribute]; arn != "" && arn != s.queue.arn {
		description.Consumer = "the consumer of " + arn
	} else if name := label(letter, queueAttribute); arn == "" && name != "" && name != s.queue.name() {
		description.Consumer = fmt.Sprintf("%s on queue %s", description.Consumer, name)
	}
	// The earliest known time is the safest. SentTimestamp is the time of dead-lettering, unless a
	// redrive policy moved the message between standard queues.
	for _, text := range []string{
		label(letter, originalTimeAttribute), letter.Attributes[sentAttribute], letter.Attributes[firstReceiveAttribute],
	} {
		if t := parseTimestamp(text); !t.IsZero() && (description.Time.IsZero() || t.Before(description.Time)) {
			description.Time = t
		}
	}
	return description
}

func label(m types.Message, name string) string {
	return aws.ToString(m.MessageAttributes[name].StringValue)
}

// parseTimestamp parses milliseconds since the epoch. It returns the zero time for other text.
func parseTimestamp(text string) time.Time {
	ms, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}
