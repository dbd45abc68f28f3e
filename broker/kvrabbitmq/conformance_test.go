package kvrabbitmq

import (
	"context"
	"fmt"
	"testing"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/client"
)

func TestMain(m *testing.M) {
	conformance.Main(m, func(_ context.Context, e conformance.Endpoint) (client.Source, func(), error) {
		config := Config{
			Dial: rabbitdriver.Dial(e.Addr), Queue: e.Queue, DeadLetterQueue: e.Queue + rabbitdriver.DeadSuffix,
			Key: rabbitdriver.Key, OrderKey: rabbitdriver.OrderKey, MaxRedeliveries: -1,
		}
		return NewSource(config), func() {}, nil
	})
}

func TestConformance(t *testing.T) {
	t.Parallel()
	conformance.Run(t, rabbitdriver.Start(t))
}

func TestMixedRun(t *testing.T) {
	t.Parallel()
	conformance.RunMixed(t, rabbitdriver.InOrder(rabbitdriver.Start(t)), conformance.Subject{})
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
