package kvsqs

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	maxAttributes = 10

	groupAttribute         = string(types.MessageSystemAttributeNameMessageGroupId)
	deduplicationAttribute = string(types.MessageSystemAttributeNameMessageDeduplicationId)
	traceAttribute         = string(types.MessageSystemAttributeNameAWSTraceHeader)
	sentAttribute          = string(types.MessageSystemAttributeNameSentTimestamp)
	receiveCountAttribute  = string(types.MessageSystemAttributeNameApproximateReceiveCount)
	firstReceiveAttribute  = string(types.MessageSystemAttributeNameApproximateFirstReceiveTimestamp)
	redriveSourceAttribute = string(types.MessageSystemAttributeNameDeadLetterQueueSourceArn)

	// originalIDAttribute names the attribute that holds the producer's deduplication ID, because
	// the dead-letter copy cannot reuse that ID.
	originalIDAttribute   = "kvonce-deduplication-id"
	originalTimeAttribute = "kvonce-sent-timestamp"
	queueAttribute        = "kvonce-queue"
)

// failureLabels are the attributes that describe one failure of a message.
var failureLabels = []string{
	adapter.ConsumerHeader, adapter.ReasonHeader, originalTimeAttribute, queueAttribute, adapter.CodeHeader,
}

func (s *settler) DeadLetter(ctx context.Context, reason error) error {
	letter := s.copyMessage()
	limit := s.source.deadLetters.maxMessageBytes
	// There may not be room for every label, so those that a replay depends on come first.
	annotate(letter, limit, originalIDAttribute, s.message.Attributes[deduplicationAttribute])
	annotate(letter, limit, adapter.ConsumerHeader, adapter.HeaderValue(s.source.run.Consumer))
	annotate(letter, limit, adapter.ReasonHeader, adapter.HeaderValue(reason.Error()))
	annotate(letter, limit, queueAttribute, s.source.queue.name())
	annotate(letter, limit, originalTimeAttribute, s.message.Attributes[sentAttribute])
	annotate(letter, limit, adapter.CodeHeader, adapter.CodeValue(reason))
	if err := send(ctx, s.source.config.Client, letter); err != nil {
		return fmt.Errorf("kvsqs: send to dead-letter queue %q: %w", *letter.QueueUrl, err)
	}
	return nil
}

func (s *settler) copyMessage() *sqs.SendMessageInput {
	letter := &sqs.SendMessageInput{
		QueueUrl:          &s.source.config.DeadLetterQueueURL,
		MessageBody:       s.message.Body,
		MessageAttributes: map[string]types.MessageAttributeValue{},
	}
	for name, value := range s.message.MessageAttributes {
		// A redriven message still has the annotations of its previous failure.
		if !slices.Contains(failureLabels, name) {
			letter.MessageAttributes[name] = value
		}
	}
	letter.MessageSystemAttributes = traceOf(s.message)
	if group := s.message.Attributes[groupAttribute]; group != "" {
		letter.MessageGroupId = &group
	}
	if s.source.deadLetters.fifo {
		letter.MessageGroupId = cmp.Or(letter.MessageGroupId, &s.copyID)
		letter.MessageDeduplicationId = &s.copyID
	}
	return letter
}

// traceOf returns the system attributes with which a copy keeps the message's trace header.
func traceOf(m types.Message) map[string]types.MessageSystemAttributeValue {
	trace := m.Attributes[traceAttribute]
	if trace == "" {
		return nil
	}
	return map[string]types.MessageSystemAttributeValue{traceAttribute: {DataType: new("String"), StringValue: &trace}}
}

// annotate adds a new attribute, unless SQS would then reject the message.
func annotate(letter *sqs.SendMessageInput, maxBytes int, name, value string) {
	attributes := letter.MessageAttributes
	if _, exists := attributes[name]; exists || value == "" {
		return
	}
	attributes[name] = types.MessageAttributeValue{DataType: aws.String("String"), StringValue: &value}
	if len(attributes) > maxAttributes || messageSize(letter) > maxBytes {
		delete(attributes, name)
	}
}

// messageSize returns the size of a message as SQS calculates it: the body plus each attribute's
// name, type and value.
func messageSize(letter *sqs.SendMessageInput) int {
	size := len(aws.ToString(letter.MessageBody))
	for name, value := range letter.MessageAttributes {
		size += len(name) + len(aws.ToString(value.DataType)) + len(aws.ToString(value.StringValue)) + len(value.BinaryValue)
	}
	return size
}
