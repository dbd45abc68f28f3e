package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestPaymentsAreDebitedOnceOrDeadLettered(t *testing.T) {
	logtest.Watch(t, logtest.DeadLetters)
	const valid, malformed = `{"account": "alice", "cents": 125}`, `{"account": `
	server := brokerserver.StartNATS(t)
	endpoints := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	js := server.Connect(t)
	payments, dead := createStreams(t, js)
	c, err := client.Open(t.Context(), client.WithEndpoints(endpoints...))
	require.NoError(t, err)
	defer closeClient(c)
	reject(t, c, "rejected", valid)
	publish(t, js, "rejected", valid)
	publish(t, js, "", valid)
	publish(t, js, "malformed", malformed)
	for i := range 200 {
		publish(t, js, fmt.Sprint("payment-", i%100), valid)
	}

	ctx, stop := context.WithTimeout(t.Context(), 3*time.Minute)
	defer stop()
	stopped := make(chan error, 1)
	go func() { stopped <- run(ctx, server.Addr, endpoints, false) }()
	require.Eventually(t, func() bool {
		info, err := payments.Info(ctx)
		return len(stopped) > 0 || (err == nil && info.NumPending == 0 && info.NumAckPending == 0)
	}, 2*time.Minute, 20*time.Millisecond)
	stop()
	require.NoError(t, <-stopped)

	requireState := func(balance string, deadLetters ...string) {
		got, err := c.Get(t.Context(), "accounts/alice")
		require.NoError(t, err)
		require.Equal(t, balance, string(got.Value))
		require.ElementsMatch(t, deadLetters, bodies(t, dead))
	}
	requireState("-12500", valid, valid, malformed)

	for letter, err := range c.Inbox().DeadLettersOf(t.Context(), "debits", "rejected") {
		require.NoError(t, err)
		_, err = c.Inbox().Retry(t.Context(), letter)
		require.NoError(t, err)
	}
	require.NoError(t, run(t.Context(), server.Addr, endpoints, true))
	requireState("-12625", valid, malformed)
}

// reject makes the inbox reject a valid payment, as a faulty version of the handler would.
func reject(t *testing.T, c *client.Client, id, body string) {
	faulty := func(context.Context, *client.Work) ([]byte, error) { return nil, client.GiveUp(errors.New("bug")) }
	_, err := c.Consumer("debits").Handle(t.Context(), client.Message{Key: id, Body: []byte(body)}, faulty)
	require.ErrorIs(t, err, client.ErrDead)
}

func createStreams(t *testing.T, js jetstream.JetStream) (payments jetstream.Consumer, dead jetstream.Stream) {
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "PAYMENTS", Subjects: []string{"payments"}})
	require.NoError(t, err)
	payments, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "debits", MaxAckPending: -1})
	require.NoError(t, err)
	dead, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "DEAD", Subjects: []string{"payments-dead"}})
	require.NoError(t, err)
	return payments, dead
}

func publish(t *testing.T, js jetstream.JetStream, id, body string) {
	msg := &nats.Msg{Subject: "payments", Header: nats.Header{"Payment-Id": {id}}, Data: []byte(body)}
	_, err := js.PublishMsg(t.Context(), msg)
	require.NoError(t, err)
}

func bodies(t *testing.T, stream jetstream.Stream) (list []string) {
	info, err := stream.Info(t.Context())
	require.NoError(t, err)
	for i := range info.State.LastSeq {
		msg, err := stream.GetMsg(t.Context(), i+1)
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			continue
		}
		require.NoError(t, err)
		list = append(list, string(msg.Data))
	}
	return list
}
