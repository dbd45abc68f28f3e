package kvsqs

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const (
	testVisibility      = 5 * time.Second
	testMaxReceiveCount = 1000 // as the manual advises
)

// suffixes maps each kind of queue to the ending of its names.
var suffixes = map[string]string{"standard": "", "FIFO": ".fifo"}

func TestMain(m *testing.M) {
	conformance.Main(m, func(_ context.Context, e conformance.Endpoint) (client.Source, func(), error) {
		config := motoConfig(e.Addr, e.Queue+suffixes[e.Broker])
		if e.Broker == "standard" {
			config.OrderKey = func(m types.Message) string {
				return aws.ToString(m.MessageAttributes[conformance.OrderHeader].StringValue)
			}
		}
		return NewSource(config), func() {}, nil
	})
}

func TestConformance(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for kind := range suffixes {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			conformance.Run(t, newDriver(t, kind))
		})
	}
}

func TestMixedRun(t *testing.T) {
	slow.FullOnly(t)
	conformance.RunMixed(t, newDriver(t, "FIFO"), conformance.Subject{})
}

func newDriver(t *testing.T, kind string) conformance.Driver {
	addr, suffix := brokerserver.SQS(t), suffixes[kind]
	return conformance.Driver{
		Name: kind, Addr: addr, Ordered: suffix != "", RedeliveryTimeout: testVisibility, Costly: true,
		NewQueue: func(t *testing.T, name string) conformance.Queue { return newMotoQueue(t, addr, name+suffix) },
	}
}

func TestSourceFailsIfAQueueIsDeleted(t *testing.T) {
	q, ctx := newMotoQueue(t, brokerserver.StartMoto(t), "payments"), t.Context()
	source := NewSource(q.Config)
	require.NoError(t, source.Open(ctx, client.SourceConfig{}))

	_, err := q.Client.DeleteQueue(ctx, &sqs.DeleteQueueInput{QueueUrl: &q.DeadLetterQueueURL})
	require.NoError(t, err)
	require.ErrorContains(t, NewSource(q.Config).Open(ctx, client.SourceConfig{}), "open dead-letter queue")

	_, err = q.Client.DeleteQueue(ctx, &sqs.DeleteQueueInput{QueueUrl: &q.QueueURL})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	_, err = source.Receive(ctx, 1)
	require.ErrorAs(t, err, new(*types.QueueDoesNotExist))
}

func motoConfig(addr, name string) Config {
	account := "http://" + addr + "/123456789012/"
	return Config{
		Client: sqs.New(sqs.Options{
			Region: "us-east-1", BaseEndpoint: aws.String("http://" + addr),
			Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
				return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
			}),
		}),
		QueueURL: account + name, DeadLetterQueueURL: account + "dead-" + name,
		Key: func(m types.Message) (string, error) {
			return aws.ToString(m.MessageAttributes[conformance.KeyHeader].StringValue), nil
		},
	}
}

// motoQueue is a queue whose redrive policy targets the adapter's dead-letter queue.
type motoQueue struct {
	Config
	fifo bool
}

func newMotoQueue(t *testing.T, addr, name string) *motoQueue {
	q := &motoQueue{Config: motoConfig(addr, name), fifo: strings.HasSuffix(name, ".fifo")}
	create := func(name string, attributes map[string]string) {
		if q.fifo {
			attributes["FifoQueue"] = "true"
		}
		_, err := q.Client.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &name, Attributes: attributes})
		require.NoError(t, err)
	}
	create("dead-"+name, map[string]string{"VisibilityTimeout": "3600"})
	const policy = `{"deadLetterTargetArn": "arn:aws:sqs:us-east-1:123456789012:dead-%s", "maxReceiveCount": %d}`
	create(name, map[string]string{
		"VisibilityTimeout": fmt.Sprint(seconds(testVisibility)),
		"RedrivePolicy":     fmt.Sprintf(policy, name, testMaxReceiveCount),
	})
	return q
}

func (q *motoQueue) Publish(ctx context.Context, messages []conformance.Message) error {
	return q.send(ctx, q.QueueURL, messages)
}

func (q *motoQueue) PublishDeadLetters(ctx context.Context, messages []conformance.Message) error {
	return q.send(ctx, q.DeadLetterQueueURL, messages)
}

func (q *motoQueue) send(ctx context.Context, url string, messages []conformance.Message) error {
	for batch := range slices.Chunk(messages, maxBatchSize) {
		input := &sqs.SendMessageBatchInput{QueueUrl: &url}
		for _, m := range batch {
			input.Entries = append(input.Entries, q.entry(m))
		}
		output, err := q.Client.SendMessageBatch(ctx, input)
		if err != nil {
			return err
		}
		if len(output.Failed) > 0 {
			return fmt.Errorf("send: %s", aws.ToString(output.Failed[0].Message))
		}
	}
	return nil
}

func (q *motoQueue) entry(m conformance.Message) types.SendMessageBatchRequestEntry {
	entry := types.SendMessageBatchRequestEntry{
		Id: aws.String(rand.Text()), MessageBody: aws.String(string(m.Body)),
		MessageAttributes: map[string]types.MessageAttributeValue{},
	}
	for name, value := range m.Headers {
		entry.MessageAttributes[name] = text(value)
	}
	if q.fifo {
		entry.MessageGroupId, entry.MessageDeduplicationId = aws.String(cmp.Or(m.Group, *entry.Id)), entry.Id
	}
	return entry
}

func (q *motoQueue) Backlog(ctx context.Context) (total int, err error) {
	names := []types.QueueAttributeName{"ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"}
	output, err := q.Client.GetQueueAttributes(ctx, &sqs.GetQueueAttributesInput{QueueUrl: &q.QueueURL, AttributeNames: names})
	if err != nil {
		return 0, err
	}
	for _, name := range names {
		count, err := strconv.Atoi(output.Attributes[string(name)])
		if err != nil {
			return 0, err
		}
		total += count
	}
	return total, nil
}

func (q *motoQueue) TakeDeadLetters(ctx context.Context) (letters []conformance.Message, err error) {
	for {
		output, err := q.Client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
			QueueUrl: &q.DeadLetterQueueURL, MaxNumberOfMessages: maxBatchSize, MessageAttributeNames: []string{"All"},
			MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
		})
		if err != nil || len(output.Messages) == 0 {
			return letters, err
		}
		for _, m := range output.Messages {
			letter := conformance.Message{Group: m.Attributes[groupAttribute], Body: []byte(*m.Body), Headers: map[string]string{}}
			for name, value := range m.MessageAttributes {
				letter.Headers[name] = aws.ToString(value.StringValue)
			}
			letters = append(letters, letter)
			deletion := &sqs.DeleteMessageInput{QueueUrl: &q.DeadLetterQueueURL, ReceiptHandle: m.ReceiptHandle}
			if _, err := q.Client.DeleteMessage(ctx, deletion); err != nil {
				return letters, err
			}
		}
	}
}
