package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestPaymentsAreDebitedOnce(t *testing.T) {
	logtest.Watch(t, logtest.DeadLetters, "exceed MaxRedeliveries")
	url := brokerserver.RabbitMQURL(brokerserver.StartRabbitMQ(t).Addr, "admin")
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close()
	channel, err := conn.Channel()
	require.NoError(t, err)
	for _, queue := range []string{"payments", "payments-dead"} {
		_, err := channel.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
		require.NoError(t, err)
	}
	publish := func(id, body string) {
		require.NoError(t, channel.Publish("", "payments", false, false, amqp.Publishing{MessageId: id, Body: []byte(body)}))
	}
	endpoints := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	c, err := client.Open(t.Context(), client.WithEndpoints(endpoints...))
	require.NoError(t, err)
	defer closeClient(c)
	const valid = `{"account": "alice", "cents": 125}`
	// The queues have no policy, so the example must move this payment before RabbitMQ drops it.
	publish("redelivered", valid)
	redeliver(t, conn, 16)
	for i := range 40 {
		publish(fmt.Sprint("order-", i/2), valid)
	}
	publish("malformed", "not JSON")
	reject(t, c, "rejected", valid)
	publish("rejected", valid)

	hasState := func(balance string, deadLetters int) func() bool {
		return func() bool {
			got, _ := c.Get(t.Context(), "accounts/alice")
			dead, err := channel.QueueDeclarePassive("payments-dead", true, false, false, false, nil)
			return err == nil && string(got.Value) == balance && dead.Messages == deadLetters
		}
	}
	running, stop := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- run(running, url, endpoints, false) }()
	assert.Eventually(t, hasState("-2500", 3), time.Minute, 20*time.Millisecond)
	stop()
	require.NoError(t, <-result)

	for letter, err := range c.Inbox().DeadLettersOf(t.Context(), "debits", "rejected") {
		require.NoError(t, err)
		_, err = c.Inbox().Retry(t.Context(), letter)
		require.NoError(t, err)
	}
	require.NoError(t, run(t.Context(), url, endpoints, true))
	require.Eventually(t, hasState("-2750", 1), time.Minute, 20*time.Millisecond)
	dead, _, err := channel.Get("payments-dead", true)
	require.NoError(t, err)
	require.Equal(t, "not JSON", string(dead.Body))
}

// redeliver takes the first payment and closes the channel, as a worker that restarts would.
func redeliver(t *testing.T, conn *amqp.Connection, times int) {
	for range times {
		channel, err := conn.Channel()
		require.NoError(t, err)
		require.Eventually(t, func() bool {
			_, found, _ := channel.Get("payments", false)
			return found
		}, time.Minute, 5*time.Millisecond)
		require.NoError(t, channel.Close())
	}
}

// reject makes the inbox reject a valid payment, as a faulty version of the handler would.
func reject(t *testing.T, c *client.Client, id, body string) {
	faulty := func(context.Context, *client.Work) ([]byte, error) { return nil, client.GiveUp(errors.New("bug")) }
	_, err := c.Consumer("debits").Handle(t.Context(), client.Message{Key: id, Body: []byte(body)}, faulty)
	require.ErrorIs(t, err, client.ErrDead)
}
