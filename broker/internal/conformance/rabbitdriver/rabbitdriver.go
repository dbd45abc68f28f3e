// Package rabbitdriver connects the conformance suite to RabbitMQ. It does not import the adapter,
// so that the adapter's own tests can use it.
package rabbitdriver

import (
	"context"
	"errors"
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

// DeadSuffix turns a queue's name into that of its dead-letter queue.
const DeadSuffix = "-dead"

// Start runs a broker until the test ends. Its queues have no delivery limit, as the manual
// advises, so workers must set MaxRedeliveries to -1.
func Start(t *testing.T) conformance.Driver {
	addr := brokerserver.StartRabbitMQ(t).Addr
	return conformance.Driver{
		Name:     "rabbitmq",
		Addr:     addr,
		Costly:   true,
		NewQueue: func(t *testing.T, name string) conformance.Queue { return newQueue(t, addr, name, false) },
	}
}

// InOrder returns a driver for the same broker whose queues have a single active consumer. They
// keep the order of the messages that have an order key.
func InOrder(driver conformance.Driver) conformance.Driver {
	driver.Ordered = true
	driver.NewQueue = func(t *testing.T, name string) conformance.Queue { return newQueue(t, driver.Addr, name, true) }
	return driver
}

// Dial returns a function that connects with only the permissions that a worker needs.
func Dial(addr string) func() (*amqp.Connection, error) {
	return func() (*amqp.Connection, error) { return amqp.Dial(brokerserver.RabbitMQURL(addr, "worker")) }
}

// Key returns a test message's business key.
func Key(m amqp.Delivery) (string, error) {
	key, _ := m.Headers[conformance.KeyHeader].(string)
	return key, nil
}

// OrderKey returns a test message's order key.
func OrderKey(m amqp.Delivery) string {
	key, _ := m.Headers[conformance.OrderHeader].(string)
	return key
}

// queue is a quorum queue and its dead-letter queue, with an administrator's channel.
type queue struct {
	name    string
	channel *amqp.Channel
}

func newQueue(t *testing.T, addr, name string, singleActive bool) *queue {
	conn, err := amqp.Dial(brokerserver.RabbitMQURL(addr, "admin"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() }) // the broker is about to be deleted
	channel, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, channel.Confirm(false))
	for name, singleActive := range map[string]bool{name: singleActive, name + DeadSuffix: false} {
		arguments := amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": -1, "x-single-active-consumer": singleActive}
		_, err = channel.QueueDeclare(name, true, false, false, false, arguments)
		require.NoError(t, err)
	}
	return &queue{name: name, channel: channel}
}

func (q *queue) Publish(ctx context.Context, messages []conformance.Message) error {
	return q.publish(ctx, q.name, messages)
}

func (q *queue) PublishDeadLetters(ctx context.Context, messages []conformance.Message) error {
	return q.publish(ctx, q.name+DeadSuffix, messages)
}

func (q *queue) publish(ctx context.Context, queue string, messages []conformance.Message) (err error) {
	confirmations := make([]*amqp.DeferredConfirmation, len(messages))
	for i, m := range messages {
		publishing := amqp.Publishing{Body: m.Body, Headers: amqp.Table{}}
		for name, value := range m.Headers {
			publishing.Headers[name] = value
		}
		if confirmations[i], err = q.channel.PublishWithDeferredConfirm("", queue, false, false, publishing); err != nil {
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

func (q *queue) Backlog(context.Context) (int, error) {
	state, err := q.channel.QueueDeclarePassive(q.name, true, false, false, false, nil)
	return state.Messages, err
}

func (q *queue) TakeDeadLetters(context.Context) (letters []conformance.Message, err error) {
	for {
		m, ok, err := q.channel.Get(q.name+DeadSuffix, true)
		if !ok {
			return letters, err
		}
		letter := conformance.Message{Group: OrderKey(m), Body: m.Body, Headers: map[string]string{}}
		for name, value := range m.Headers {
			letter.Headers[name] = fmt.Sprint(value)
		}
		letters = append(letters, letter)
	}
}
