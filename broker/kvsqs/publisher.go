package kvsqs

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

var (
	validQueueName   = regexp.MustCompile(`^([\w-]{1,80}|[\w-]{1,75}\.fifo)$`)
	validGroup       = regexp.MustCompile(`^[!-~]{1,128}$`)
	invalidAttribute = regexp.MustCompile(`(?i)^(aws|amazon|)\.|\.\.|\.$`)
)

// NewPublisher returns a publisher for an outbox relay. An event's topic is the name of a queue, and
// accountURL is the part of the queue's URL before that name. On a FIFO queue, the order key selects
// the message group. A standard queue keeps no order. Concurrent events for a FIFO queue share
// batch requests, which need only the permission sqs:SendMessage.
func NewPublisher(client *sqs.Client, accountURL string) sqloutbox.Publisher {
	var fifoSenders sync.Map // by queue name
	publish := func(ctx context.Context, url string, e sqloutbox.Event) error {
		if !strings.HasSuffix(url, ".fifo") {
			return send(ctx, client, eventMessage(url, e))
		}
		sender, _ := fifoSenders.LoadOrStore(e.Topic, &fifoSender{client: client})
		return sender.(*fifoSender).send(ctx, eventMessage(url, e))
	}
	return func(ctx context.Context, e sqloutbox.Event) error {
		url := strings.TrimSuffix(accountURL, "/") + "/" + e.Topic
		err := CheckEvent(e)
		if err == nil {
			err = publish(ctx, url, e)
		}
		err = adapter.ExplainTimeout(err, "no confirmation; check the endpoint, the network, the credentials provider, "+
			"and whether SQS is throttling requests")
		return adapter.PublishError(err, "kvsqs: send to queue %q", url)
	}
}

func eventMessage(url string, e sqloutbox.Event) *sqs.SendMessageInput {
	m := &sqs.SendMessageInput{QueueUrl: &url, MessageBody: aws.String(string(e.Body)),
		MessageAttributes: map[string]types.MessageAttributeValue{}}
	for name, value := range e.AllHeaders() {
		m.MessageAttributes[name] = types.MessageAttributeValue{DataType: aws.String("String"), StringValue: &value}
	}
	if strings.HasSuffix(url, ".fifo") {
		group := cmp.Or(e.OrderKey, e.Key)
		if !validGroup.MatchString(group) {
			group = digest(group)
		}
		// The ID includes the body, so that SQS does not hide a conflict from the receiver.
		m.MessageGroupId, m.MessageDeduplicationId = &group, aws.String(digest(e.Key+"\n"+*m.MessageBody))
	}
	return m
}

func digest(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// CheckEvent rejects an event that SQS can never accept. Pass it to [sqloutbox.WithCheck].
func CheckEvent(e sqloutbox.Event) error {
	headers := e.AllHeaders()
	switch {
	case !validQueueName.MatchString(e.Topic):
		return fmt.Errorf("the topic %q is not the name of an SQS queue", e.Topic)
	case !adapter.IsXMLText(e.Body):
		return errors.New("an SQS body must be non-empty UTF-8 text; encode binary data with base64")
	case len(headers) > maxAttributes:
		return fmt.Errorf("the event has %d headers, including its keys, but SQS allows %d", len(headers), maxAttributes)
	}
	for name, value := range headers {
		if invalidAttribute.MatchString(name) || !adapter.IsXMLText([]byte(value)) {
			return fmt.Errorf("SQS does not allow the name or the value of the header %s", name)
		}
	}
	return nil
}

// EventKey is the Config.Key function for messages that an outbox has published.
func EventKey(m types.Message) (string, error) {
	return adapter.EventKey(aws.ToString(m.MessageAttributes[sqloutbox.KeyHeader].StringValue))
}
