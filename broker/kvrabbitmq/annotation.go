package kvrabbitmq

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// Annotations are the headers that this package adds to a dead letter.
const (
	queueHeader      = "kvonce-queue"
	exchangeHeader   = "kvonce-exchange"
	routingKeyHeader = "kvonce-routing-key"
	expirationHeader = "kvonce-expiration"
	userIDHeader     = "kvonce-user-id"
	ccHeader         = "kvonce-cc"
	timestampHeader  = "kvonce-timestamp" // when the message was dead-lettered, in RFC 3339 format
	replayHeader     = "kvonce-replay"    // identifies the last replay that left the dead letter
)

var annotationNames = []string{
	adapter.ReasonHeader, adapter.ConsumerHeader, exchangeHeader, routingKeyHeader, expirationHeader,
	userIDHeader, ccHeader, timestampHeader, replayHeader, queueHeader, adapter.CodeHeader,
}

// deathHeader lists the queues from which the broker has dead-lettered a message, latest first.
const deathHeader = "x-death"

// displacedFields returns annotations for the fields that a copy of m cannot keep.
func displacedFields(m amqp.Delivery) amqp.Table {
	headers := amqp.Table{
		exchangeHeader:   m.Exchange,
		routingKeyHeader: m.RoutingKey,
		expirationHeader: m.Expiration,
		userIDHeader:     m.UserId,
		ccHeader:         m.Headers["CC"],
	}
	maps.DeleteFunc(headers, func(_ string, value any) bool { return value == nil || value == "" })
	return headers
}

// withoutAnnotations returns a copy of headers that is never nil.
func withoutAnnotations(headers amqp.Table) amqp.Table {
	rest := make(amqp.Table, len(headers))
	for name, value := range headers {
		if !slices.Contains(annotationNames, name) {
			rest[name] = value
		}
	}
	return rest
}

// renewedAnnotations returns the annotations for a fresh copy of a dead letter. A letter that this
// package did not publish has none yet, but the copy cannot keep all of its fields either.
func (c Config) renewedAnnotations(letter amqp.Delivery) amqp.Table {
	headers := displacedFields(c.restore(letter))
	kept := []string{adapter.ReasonHeader, adapter.CodeHeader, adapter.ConsumerHeader, queueHeader, timestampHeader}
	for _, name := range kept {
		if value, ok := letter.Headers[name]; ok {
			headers[name] = value
		}
	}
	return headers
}

// restore returns the message as it was before it became a dead letter. If its route is unknown,
// the exchange and the routing key are both empty.
func (c Config) restore(letter amqp.Delivery) amqp.Delivery {
	m, headers := letter, letter.Headers
	m.Headers = withoutAnnotations(headers)
	delete(m.Headers, deliveryCountHeader)
	if cc, ok := headers[ccHeader]; ok {
		m.Headers["CC"] = cc
	}
	m.UserId = cmp.Or(m.UserId, text(headers, userIDHeader))
	m.Expiration = cmp.Or(m.Expiration, text(headers, expirationHeader))
	m.Exchange, m.RoutingKey = text(headers, exchangeHeader), text(headers, routingKeyHeader)
	if death := c.death(letter); death != nil && text(headers, adapter.ConsumerHeader) == "" {
		restoreFromDeath(&m, death)
	}
	return m
}

type lostField = adapter.Lost[amqp.Delivery]

// lostFields returns the fields that a restored message lacks. A letter without a route had no space
// for annotations, so it may also have lost the other displaced fields.
func lostFields(m amqp.Delivery) []lostField {
	lost := []lostField{{Field: "delivery tag", Vary: func(m *amqp.Delivery) { m.DeliveryTag++ }}}
	if m.Exchange != "" || m.RoutingKey != "" {
		return lost
	}
	return append(lost,
		lostField{Field: "exchange", Vary: func(m *amqp.Delivery) { m.Exchange = adapter.OtherRoute }},
		lostField{Field: "routing key", Vary: func(m *amqp.Delivery) { m.RoutingKey = adapter.OtherRoute }},
		lostField{Field: "user ID", Vary: func(m *amqp.Delivery) { m.UserId = cmp.Or(m.UserId, "1") }},
		lostField{Field: "expiration", Vary: func(m *amqp.Delivery) { m.Expiration = cmp.Or(m.Expiration, "1") }},
		lostField{Field: "CC header", Vary: func(m *amqp.Delivery) {
			if m.Headers["CC"] == nil {
				m.Headers = maps.Clone(m.Headers)
				m.Headers["CC"] = []any{adapter.OtherRoute}
			}
		}})
}

func restoreFromDeath(m *amqp.Delivery, death amqp.Table) {
	m.Exchange, m.RoutingKey = text(death, "exchange"), ""
	if keys, _ := death["routing-keys"].([]any); len(keys) > 0 {
		m.RoutingKey, _ = keys[0].(string) // any others come from the CC header
	}
	m.Expiration = cmp.Or(text(death, "original-expiration"), m.Expiration)
	if deaths, _ := m.Headers[deathHeader].([]any); len(deaths) == 1 {
		maps.DeleteFunc(m.Headers, func(name string, _ any) bool {
			return name == deathHeader || strings.HasPrefix(name, "x-first-death-") || strings.HasPrefix(name, "x-last-death-")
		})
	}
}

// death returns the broker's record of moving the letter out of the source queue. If there is none,
// it returns the latest record for any queue, or nil.
func (c Config) death(letter amqp.Delivery) (latest amqp.Table) {
	deaths, _ := letter.Headers[deathHeader].([]any)
	for _, entry := range deaths {
		death, _ := entry.(amqp.Table)
		if text(death, "queue") == c.Queue {
			return death
		}
		if latest == nil {
			latest = death
		}
	}
	return latest
}

// describeCopy returns the owner and the age of a dead letter.
func (c Config) describeCopy(letter amqp.Delivery, replay consume.SourceConfig) consume.DeadLetterCopy {
	label := func(name string) string { return text(letter.Headers, name) }
	stored, _ := time.Parse(time.RFC3339, label(timestampHeader))
	death := c.death(letter)
	died, _ := death["time"].(time.Time)
	queue, moved := label(queueHeader), time.Time{}
	if label(adapter.ConsumerHeader) == "" && death != nil {
		queue, moved = text(death, "queue"), died
	}
	var otherSource string
	if queue != "" && queue != c.Queue {
		otherSource = "queue " + queue
	}
	description := adapter.DescribeCopy(label, replay, otherSource)
	if text(death, "queue") == c.Queue && !died.Before(stored) {
		// The broker moved a republished letter, so these describe an earlier failure.
		description.Reason, description.Code = "", ""
	}
	// RabbitMQ does not record when a message was published.
	description.Time, description.ID = adapter.Earliest(stored, moved, letter.Timestamp), letter.MessageId
	return description
}

func text(table amqp.Table, name string) string {
	value, _ := table[name].(string)
	return value
}
