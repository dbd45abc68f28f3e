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
		return NewSource(testConfig(e.Addr, e.Queue)), func() {}, nil
	})
}

func TestConformance(t *testing.T) { conformance.Run(t, rabbitdriver.Start(t)) }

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
