package kvrabbitmq

import (
	"cmp"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// envelope calls the user's functions for a message. The caller adds the means to settle it.
func (c Config) envelope(m amqp.Delivery) consume.Envelope {
	m.Acknowledger = nil // the user's functions must not settle the message
	extractor := adapter.Extractor[amqp.Delivery]{Key: c.Key, Prepare: c.Prepare, OrderKey: c.OrderKey}
	envelope := extractor.Envelope(m, consume.Message{Body: m.Body, Topic: m.RoutingKey, Headers: textHeaders(m.Headers)})
	envelope.Message.CorrelationID = cmp.Or(envelope.Message.CorrelationID, m.CorrelationId)
	return envelope
}

// textHeaders converts AMQP headers to text. An array becomes several values. Nested tables and
// null values have no text form, and are omitted.
func textHeaders(table amqp.Table) consume.Headers {
	headers := make(consume.Headers, len(table))
	for name, value := range table {
		if values := appendText(nil, value); len(values) > 0 {
			headers[name] = values
		}
	}
	return headers
}

func appendText(values []string, value any) []string {
	switch value := value.(type) {
	case nil, amqp.Table:
		return values
	case string:
		return append(values, value)
	case []byte:
		return append(values, string(value))
	case time.Time:
		return append(values, value.UTC().Format(time.RFC3339))
	case amqp.Decimal:
		return append(values, fmt.Sprintf("%de-%d", value.Value, value.Scale))
	case []any:
		for _, element := range value {
			values = appendText(values, element)
		}
		return values
	default:
		return append(values, fmt.Sprint(value))
	}
}
