package kvrabbitmq

import (
	"context"
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/client"
)

func TestMain(m *testing.M) {
	conformance.Main(m, func(_ context.Context, e conformance.Endpoint) (client.Source, func(), error) {
		config := Config{
			Dial: rabbitdriver.Dial(e.Addr), Queue: e.Queue, DeadLetterQueue: e.Queue + rabbitdriver.DeadSuffix,
			Key: rabbitdriver.Key, MaxRedeliveries: -1,
			OrderKey: func(m amqp.Delivery) string {
				key, _ := m.Headers[conformance.OrderHeader].(string)
				return key
			},
		}
		return NewSource(config), func() {}, nil
	})
}

func TestConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(t, rabbitdriver.Start(t))
}

func (f *fixture) TakeDeadLetters(context.Context) (letters []conformance.Message, err error) {
	for {
		m, ok, err := f.channel.Get(f.config.DeadLetterQueue, true)
		if !ok {
			return letters, err
		}
		letter := conformance.Message{Body: m.Body, Headers: map[string]string{}}
		for name, value := range m.Headers {
			letter.Headers[name] = fmt.Sprint(value)
		}
		letters = append(letters, letter)
	}
}
