package kvrabbitmq

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client"
)

// Annotations are the headers that this package adds to a dead letter.
const (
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
	userIDHeader, ccHeader, timestampHeader, replayHeader,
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
	for _, name := range []string{adapter.ReasonHeader, adapter.ConsumerHeader, timestampHeader} {
		if value, ok := letter.Headers[name]; ok {
			headers[name] = value
		}
	}
	return headers
}

// restore returns the message as it was before it became a dead letter.
func (c Config) restore(letter amqp.Delivery) amqp.Delivery {
	m, headers := letter, letter.Headers
	m.Headers = withoutAnnotations(headers)
	delete(m.Headers, deliveryCountHeader)
	if cc, ok := headers[ccHeader]; ok {
		m.Headers["CC"] = cc
	}
	m.UserId = cmp.Or(m.UserId, text(headers, userIDHeader))
	m.Expiration = cmp.Or(m.Expiration, text(headers, expirationHeader))
	labeled, death := text(headers, adapter.ConsumerHeader) != "", c.death(letter)
	switch {
	case !labeled && death != nil:
		restoreFromDeath(&m, death)
	case labeled || text(headers, exchangeHeader) != "" || text(headers, routingKeyHeader) != "":
		m.Exchange, m.RoutingKey = text(headers, exchangeHeader), text(headers, routingKeyHeader)
	}
	return m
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
func (c Config) describeCopy(letter amqp.Delivery, replay client.SourceConfig) client.DeadLetterCopy {
	owner := adapter.LabeledConsumer(text(letter.Headers, adapter.ConsumerHeader), replay)
	stored, _ := time.Parse(time.RFC3339, text(letter.Headers, timestampHeader))
	var moved time.Time
	if death := c.death(letter); owner == "" && death != nil {
		moved, _ = death["time"].(time.Time)
		// If several queues share the dead-letter queue, a replay that accepts unlabeled letters
		// must not take those of the others.
		if queue := text(death, "queue"); queue != c.Queue {
			owner = "queue " + queue
		}
	}
	return client.DeadLetterCopy{Consumer: owner, Time: earliest(stored, moved, letter.Timestamp), ID: letter.MessageId}
}

// earliest returns the earliest plausible time, or the zero time. RabbitMQ does not record when a
// message was published, and the producer's timestamp can be anything. A time that is too early
// only makes a replay leave the letter, but one that is too late could let it apply the message
// twice.
func earliest(times ...time.Time) (first time.Time) {
	limit := time.Now().Add(maxClockSkew)
	for _, t := range times {
		if t.Unix() > 0 && t.Before(limit) && (first.IsZero() || t.Before(first)) {
			first = t
		}
	}
	return first
}

const maxClockSkew = 5 * time.Minute

func text(table amqp.Table, name string) string {
	value, _ := table[name].(string)
	return value
}
