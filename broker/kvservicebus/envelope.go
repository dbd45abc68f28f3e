package kvservicebus

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

type message = azservicebus.ReceivedMessage

// envelope calls the user's functions for a message.
func (c Config) envelope(m *message) consume.Envelope {
	headers := make(consume.Headers, len(m.ApplicationProperties))
	for name := range m.ApplicationProperties {
		headers.Set(name, property(m, name))
	}
	// The SDK fills in Body and DeliveryCount only for some forms of message.
	body, header := m.RawAMQPMessage.Body, m.RawAMQPMessage.Header
	extractor := adapter.Extractor[*message]{Key: c.Key, Prepare: c.Prepare, OrderKey: c.OrderKey}
	e := extractor.Envelope(m, consume.Message{
		Body: bytes.Join(body.Data, nil), Topic: cmp.Or(c.Queue, c.Topic), Headers: headers,
	})
	e.Redelivered = header != nil && header.DeliveryCount > 0
	// A message whose body is an AMQP value or sequence has an empty Body here. All such messages
	// would have the same fingerprint, so a conflict would pass as a duplicate.
	if (body.Value != nil || len(body.Sequence) > 0) && len(e.Message.Body)+len(e.Message.Fingerprint) == 0 {
		e.Invalid = cmp.Or(e.Invalid, errors.New("the body is an AMQP value or sequence; convert it in Config.Prepare"))
	}
	return e
}

// property returns an application property as text, or "" if the message does not have it.
func property(m *message, name string) string {
	switch value := m.ApplicationProperties[name].(type) {
	case nil:
		return ""
	case []byte:
		return string(value)
	case time.Time:
		return value.UTC().Format(time.RFC3339Nano)
	default:
		return fmt.Sprint(value)
	}
}

func valueOf[T any](p *T) T { return *cmp.Or(p, new(T)) }
