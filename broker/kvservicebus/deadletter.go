package kvservicebus

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/Azure/go-amqp"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	// deadLetterReason distinguishes the adapter's dead letters from those that the service moved.
	deadLetterReason = "kvonce"
	timeLabel        = "kvonce-enqueued-time"
	// maxLabeledBytes leaves 4 of the 64 KB of a header for the labels and the system properties.
	maxLabeledBytes = 60 << 10
)

// failureLabels are the properties that describe one failure of a message.
var failureLabels = []string{
	adapter.ConsumerHeader, adapter.ReasonHeader, adapter.CodeHeader, timeLabel,
	"DeadLetterReason", "DeadLetterErrorDescription",
}

// DeadLetter also settles the message, so the Ack that follows does nothing.
func (s *settler) DeadLetter(ctx context.Context, reason error) error {
	labels := map[string]any{
		adapter.CodeHeader: "", // A resubmitted message may have the code of an earlier failure.
		timeLabel:          valueOf(s.message.EnqueuedTime).UTC().Format(time.RFC3339Nano),
	}
	for name, value := range adapter.Labels(s.receiver.run.Consumer, reason) {
		labels[name] = value
	}
	if hasRoomForLabels(s.message) {
		err := s.move(ctx, &azservicebus.DeadLetterOptions{
			Reason: new(deadLetterReason), ErrorDescription: new(adapter.HeaderValue(reason.Error())), PropertiesToModify: labels,
		})
		// The message size limit depends on the Service Bus tier, so only the error reveals it.
		if conditionOf(err) != amqp.ErrCondMessageSizeExceeded {
			if err != nil { // The SDK reports a size error only on the link, which needs a new delivery.
				s.hold.Lose()
			}
			return err
		}
	}
	s.receiver.logger.Warn("a dead letter's labels exceed the size limit; moving it without them",
		"sequence_number", valueOf(s.message.SequenceNumber))
	return s.move(ctx, nil)
}

// hasRoomForLabels checks the properties in advance, because the service may refuse them with an error
// that looks transient.
func hasRoomForLabels(m *message) bool {
	encoded, _ := (&amqp.Message{ApplicationProperties: m.ApplicationProperties}).MarshalBinary() // nil lets the service decide
	return len(encoded) <= maxLabeledBytes
}

func (s *settler) move(ctx context.Context, options *azservicebus.DeadLetterOptions) error {
	err := s.remove(ctx, func(ctx context.Context, r *sdkReceiver, m *message) error {
		return r.DeadLetterMessage(ctx, m, options)
	})
	return s.receiver.wrap("dead-letter a message in", err)
}

// restoredEnvelope calls the user's functions for the message as its entity delivered it.
func (c Config) restoredEnvelope(letter *message, run consume.SourceConfig) consume.Envelope {
	m := withoutLabels(letter)
	origin := adapter.DescribeCopy(func(name string) string { return property(letter, name) }, run, "")
	enqueued, err := time.Parse(time.RFC3339Nano, property(letter, timeLabel))
	origin.ID = fmt.Sprint(valueOf(letter.SequenceNumber))
	origin.Time = adapter.Earliest(enqueued, valueOf(letter.EnqueuedTime))
	labeled := valueOf(letter.DeadLetterReason) == deadLetterReason
	if !labeled {
		origin.Reason, origin.Code = "", "" // Any labels describe an earlier failure.
	}

	// The service may keep these fields, but a message could be applied twice if it does not.
	lost := []adapter.Lost[message]{
		{Field: "SequenceNumber", Vary: func(m *message) { m.SequenceNumber = new(valueOf(m.SequenceNumber) + 1) }},
	}
	if labeled && err == nil {
		m.EnqueuedTime = new(enqueued.In(valueOf(letter.EnqueuedTime).Location()))
	} else {
		lost = append(lost, adapter.Lost[message]{
			Field: "EnqueuedTime", Vary: func(m *message) { m.EnqueuedTime = new(time.Unix(1, 0)) },
		})
	}
	e := adapter.Restored(m, func(m message) consume.Envelope { return c.envelope(&m) }, lost)
	e.Copy = origin
	return e
}

func withoutLabels(letter *message) message {
	m := *letter
	m.DeadLetterReason, m.DeadLetterErrorDescription = nil, nil
	m.ApplicationProperties = maps.Clone(m.ApplicationProperties)
	for _, name := range failureLabels {
		delete(m.ApplicationProperties, name)
	}
	m.RawAMQPMessage = new(*m.RawAMQPMessage)
	m.RawAMQPMessage.ApplicationProperties = m.ApplicationProperties
	return m
}
