package kvsmq

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

var (
	validPropertyName = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)
	standardQueueName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9-]{0,119}$`)
)

// NewPublisher returns a publisher for an outbox relay. An event's topic is the name of a standard
// queue, which keeps no order.
func NewPublisher(client Client, encoding Encoding) sqloutbox.Publisher {
	return func(ctx context.Context, e sqloutbox.Event) error {
		m, err := eventMessage(e, encoding)
		if err = cmp.Or(client.validate(), err); err == nil {
			err = client.send(ctx, e.Topic, m)
		}
		err = adapter.ExplainTimeout(err, "no confirmation; check Client.Endpoint, the network and Client.Credentials")
		return adapter.PublishError(err, "kvsmq: send to queue %q", e.Topic)
	}
}

// CheckEvent returns a function for [sqloutbox.WithCheck]. It rejects the events that a publisher
// with this encoding can never send.
func CheckEvent(encoding Encoding) func(sqloutbox.Event) error {
	return func(e sqloutbox.Event) error {
		if !standardQueueName.MatchString(e.Topic) {
			return fmt.Errorf("the topic %q is not the name of an SMQ queue, which has 1 to 120 letters, "+
				"digits or hyphens, and does not start with a hyphen", e.Topic)
		}
		_, err := eventMessage(e, encoding)
		return err
	}
}

func eventMessage(e sqloutbox.Event, encoding Encoding) (m content, err error) {
	if m.MessageBody = string(e.Body); encoding == Base64 {
		m.MessageBody = base64.StdEncoding.EncodeToString(e.Body)
	}
	for name, value := range e.AllHeaders() {
		if !validPropertyName.MatchString(name) || !adapter.IsXMLText([]byte(value)) || len(value) > maxPropertyLength {
			return m, fmt.Errorf("SMQ does not allow the name or the value of the header %s", name)
		}
		m.UserProperties = append(m.UserProperties, property{name, value, "STRING"})
	}
	switch {
	case encoding != Raw && encoding != Base64:
		err = errors.New("the encoding must be Raw or Base64")
	case !validQueueName.MatchString(e.Topic):
		err = fmt.Errorf("the topic %q is not the name of an SMQ queue", e.Topic)
	case !adapter.IsXMLText([]byte(m.MessageBody)):
		err = errors.New("an SMQ body must not be empty, and binary data needs the encoding Base64")
	case len(m.UserProperties) > maxProperties:
		err = fmt.Errorf("the event has %d headers, including its keys, but SMQ allows %d", len(m.UserProperties), maxProperties)
	case m.size() > maxMessageBytes:
		err = fmt.Errorf("the encoded event has %d bytes, but SMQ allows %d", m.size(), maxMessageBytes)
	}
	return m, err
}

// EventKey is the Config.Key function for messages that an outbox has published.
func EventKey(m Message) (string, error) {
	return adapter.EventKey(m.Properties.Get(sqloutbox.KeyHeader))
}
