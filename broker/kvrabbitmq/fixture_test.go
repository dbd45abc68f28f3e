package kvrabbitmq

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

const waitTimeout = 2 * time.Minute

func dialAs(addr, user string) func() (*amqp.Connection, error) {
	return func() (*amqp.Connection, error) { return amqp.Dial(brokerserver.RabbitMQURL(addr, user)) }
}

func testConfig(addr, queue string) Config {
	return Config{
		Dial: dialAs(addr, "worker"), Queue: queue, DeadLetterQueue: queue + "-dead",
		Key: func(m amqp.Delivery) (string, error) {
			key, _ := m.Headers[conformance.KeyHeader].(string)
			return key, nil
		},
	}
}

// fixture is a quorum queue and its dead-letter queue, with an administrator's channel.
type fixture struct {
	t       *testing.T
	addr    string
	config  Config
	channel *amqp.Channel
}

func newFixture(t *testing.T, addr, queue string) *fixture {
	f := &fixture{t: t, addr: addr, config: testConfig(addr, queue)}
	f.connect()
	f.recreate(f.config.Queue, nil)
	f.recreate(f.config.DeadLetterQueue, nil)
	return f
}

func (f *fixture) connect() {
	conn, err := dialAs(f.addr, "admin")()
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = conn.Close() })
	f.channel, err = conn.Channel()
	require.NoError(f.t, err)
	require.NoError(f.t, f.channel.Confirm(false))
}

func (f *fixture) context() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	f.t.Cleanup(cancel)
	return ctx
}

func (f *fixture) delete(queue string) {
	_, err := f.channel.QueueDelete(queue, false, false, false)
	require.NoError(f.t, err)
}

func (f *fixture) recreate(queue string, overrides amqp.Table) {
	f.delete(queue)
	arguments := amqp.Table{"x-queue-type": "quorum"}
	maps.Copy(arguments, overrides)
	_, err := f.channel.QueueDeclare(queue, true, false, false, false, arguments)
	require.NoError(f.t, err)
}

func (f *fixture) publishBatch(ctx context.Context, batch []amqp.Publishing) (err error) {
	confirmations := make([]*amqp.DeferredConfirmation, len(batch))
	for i, m := range batch {
		if confirmations[i], err = f.channel.PublishWithDeferredConfirm("", f.config.Queue, false, false, m); err != nil {
			return err
		}
	}
	for _, confirmation := range confirmations {
		if ok, err := confirmation.WaitContext(ctx); !ok {
			return errors.Join(errors.New("the publish was not confirmed"), err)
		}
	}
	return nil
}

func (f *fixture) publish(batch ...amqp.Publishing) {
	require.NoError(f.t, f.publishBatch(f.context(), batch))
}

func keyed(key string) amqp.Publishing {
	return amqp.Publishing{Headers: amqp.Table{conformance.KeyHeader: key}, Body: []byte("body of " + key)}
}

func (f *fixture) open() *Source {
	source := NewSource(f.config)
	run := client.SourceConfig{Consumer: "debits", MaxPending: 100, Logger: slog.New(slog.NewTextHandler(f.t.Output(), nil))}
	require.NoError(f.t, source.Open(f.context(), run))
	f.t.Cleanup(func() { require.NoError(f.t, source.Close(f.context())) })
	return source
}

func (f *fixture) receive(source client.Source) client.Envelope {
	envelopes, err := source.Receive(f.context(), 1)
	require.NoError(f.t, err)
	require.Len(f.t, envelopes, 1)
	return envelopes[0]
}

func (f *fixture) take(queue string) amqp.Delivery {
	m, ok, err := f.channel.Get(queue, true)
	require.NoError(f.t, err)
	require.True(f.t, ok, "%s is empty", queue)
	return m
}

func (f *fixture) ready(queue string) (int, error) {
	state, err := f.channel.QueueDeclarePassive(queue, true, false, false, false, nil)
	return state.Messages, err
}

func (f *fixture) awaitReady(queue string, want int) {
	require.Eventually(f.t, func() bool {
		got, err := f.ready(queue)
		return err == nil && got == want
	}, waitTimeout, 10*time.Millisecond, "%s must have %d ready messages", queue, want)
}

func (f *fixture) awaitLoss(e client.Envelope) error {
	require.Eventually(f.t, func() bool { return e.Ownership.Err() != nil }, waitTimeout, 10*time.Millisecond)
	return context.Cause(e.Ownership)
}
