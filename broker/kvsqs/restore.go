package kvsqs

import (
	"maps"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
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
	labels := map[string]string{deduplicationAttribute: originalIDAttribute, sentAttribute: originalTimeAttribute}
	for name, original := range labels {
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

// restoredEnvelope calls the user's functions for the message that a dead letter is a copy of.
func (s *Source) restoredEnvelope(letter types.Message) consume.Envelope {
	lost := []adapter.Lost[types.Message]{
		{Field: "MessageId", Vary: func(m *types.Message) { m.MessageId = new("1") }},
		{Field: "MD5OfMessageAttributes", Vary: func(m *types.Message) { m.MD5OfMessageAttributes = new("1") }},
	}
	for _, name := range s.lostAttributes(letter) {
		lost = append(lost, adapter.Lost[types.Message]{Field: name, Vary: func(m *types.Message) {
			m.Attributes = maps.Clone(m.Attributes)
			m.Attributes[name] = "1"
		}})
	}
	return adapter.Restored(s.restore(letter), s.envelope, lost)
}

// lostAttributes returns the system attributes of the original message that restore cannot restore.
func (s *Source) lostAttributes(letter types.Message) []string {
	names := []string{string(types.MessageSystemAttributeNameSenderId), firstReceiveAttribute}
	// A redrive policy keeps the time when it moves a message between standard queues.
	keptTime := letter.Attributes[redriveSourceAttribute] != "" && !s.queue.fifo
	if !keptTime && label(letter, originalTimeAttribute) == "" {
		names = append(names, sentAttribute)
	}
	if s.queue.fifo {
		names = append(names, string(types.MessageSystemAttributeNameSequenceNumber))
		if label(letter, originalIDAttribute) == "" {
			names = append(names, deduplicationAttribute)
		}
	}
	return names
}

// describeCopy returns the origin of a dead letter.
func (s *Source) describeCopy(letter types.Message) consume.DeadLetterCopy {
	var otherSource string
	movedFrom := letter.Attributes[redriveSourceAttribute]
	if movedFrom != "" && movedFrom != s.queue.arn {
		otherSource = "queue " + movedFrom
	} else if name := label(letter, queueAttribute); movedFrom == "" && name != "" && name != s.queue.name() {
		otherSource = "queue " + name
	}
	description := adapter.DescribeCopy(func(name string) string { return label(letter, name) }, s.run, otherSource)
	if movedFrom != "" {
		// A redrive policy adds no label, so these describe an earlier failure.
		description.Reason, description.Code = "", ""
	}
	description.ID = aws.ToString(letter.MessageId)
	// SentTimestamp is the time of dead-lettering, unless a redrive policy moved the message
	// between standard queues.
	description.Time = adapter.Earliest(parseTimestamp(label(letter, originalTimeAttribute)),
		parseTimestamp(letter.Attributes[sentAttribute]), parseTimestamp(letter.Attributes[firstReceiveAttribute]))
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
