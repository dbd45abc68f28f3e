package main

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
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
	logtest.Watch(t, logtest.DeadLetters)
	api := sqs.New(sqs.Options{
		Region: "us-east-1", BaseEndpoint: new("http://" + brokerserver.StartMoto(t)),
		Credentials: credentials.NewStaticCredentialsProvider("test", "test", ""),
	})
	create := func(name string) string {
		created, err := api.CreateQueue(t.Context(), &sqs.CreateQueueInput{
			QueueName: &name, Attributes: map[string]string{"MessageRetentionPeriod": "1209600"},
		})
		require.NoError(t, err)
		return *created.QueueUrl
	}
	queue, deadLetters := create("payments"), create("payments-dead")
	text := func(value string) types.MessageAttributeValue {
		return types.MessageAttributeValue{DataType: new("String"), StringValue: &value}
	}
	publish := func(queue, id, body string, attributes map[string]types.MessageAttributeValue) {
		attributes["Payment-Id"] = text(id)
		_, err := api.SendMessage(t.Context(), &sqs.SendMessageInput{
			QueueUrl: &queue, MessageBody: &body, MessageAttributes: attributes,
		})
		require.NoError(t, err)
	}
	const payment = `{"account": "alice", "cents": 125}`
	for i := range 40 {
		publish(queue, fmt.Sprint("order-", i/2), payment, map[string]types.MessageAttributeValue{})
	}
	publish(queue, "malformed", "not JSON", map[string]types.MessageAttributeValue{})

	endpoints := clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()
	c, err := client.Open(t.Context(), client.WithEndpoints(endpoints...))
	require.NoError(t, err)
	defer closeClient(c)
	balance := func() string {
		balance, _ := c.Get(t.Context(), "accounts/alice")
		return string(balance.Value)
	}
	deadLetterCount := func() string {
		const name = "ApproximateNumberOfMessages"
		output, err := api.GetQueueAttributes(t.Context(), &sqs.GetQueueAttributesInput{
			QueueUrl: &deadLetters, AttributeNames: []types.QueueAttributeName{name},
		})
		if err != nil {
			return err.Error()
		}
		return output.Attributes[name]
	}
	running, stop := context.WithCancel(t.Context())
	source, result := newSource(api, queue, deadLetters), make(chan error, 1)
	go func() { result <- run(running, source, endpoints, false) }()
	assert.Eventually(t, func() bool { return balance() == "-2500" && deadLetterCount() == "1" }, time.Minute, 50*time.Millisecond)
	stop()
	require.NoError(t, <-result)
	require.Equal(t, "-2500", balance())

	// The replay applies only the payment that is new, and leaves the malformed one.
	for _, id := range []string{"order-0", "order-20"} {
		publish(deadLetters, id, payment, map[string]types.MessageAttributeValue{
			"kvonce-consumer": text("debits"), "kvonce-reason": text("invalid request: the message has no key"),
		})
	}
	require.NoError(t, run(t.Context(), source, endpoints, true))
	require.Equal(t, "-2625", balance())
	dead, err := api.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: &deadLetters, MaxNumberOfMessages: 10})
	require.NoError(t, err)
	require.Len(t, dead.Messages, 1)
	require.Equal(t, "not JSON", *dead.Messages[0].Body)
}
