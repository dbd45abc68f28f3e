package kvsqs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// fallbackMessageBytes is assumed for a server that reports no MaximumMessageSize, such as ElasticMQ.
const fallbackMessageBytes = "262144"

const maxRetention = 14 * 24 * time.Hour

// queue contains the attributes of a queue that affect the source.
type queue struct {
	arn             string
	fifo            bool
	visibility      time.Duration
	retention       time.Duration // 0 if the server does not report it
	maxMessageBytes int
	messages        int       // approximate; includes hidden and delayed messages
	describedAt     time.Time // by SQS's clock, rounded down to a second
	redrive         struct {
		DeadLetterTargetARN string
		MaxReceiveCount     json.Number // a number or a string
	}
}

func (q queue) name() string { return q.arn[strings.LastIndexByte(q.arn, ':')+1:] }

func describeQueue(ctx context.Context, api *sqs.Client, url string) (queue, error) {
	output, err := call(ctx, api.GetQueueAttributes, &sqs.GetQueueAttributesInput{
		QueueUrl: &url, AttributeNames: []types.QueueAttributeName{types.QueueAttributeNameAll},
	})
	if err != nil {
		return queue{}, adapter.RequestError(err, isPermanent)
	}
	attributes := output.Attributes
	q := queue{arn: attributes["QueueArn"], fifo: attributes["FifoQueue"] == "true"}
	if q.visibility, err = time.ParseDuration(attributes["VisibilityTimeout"] + "s"); err != nil {
		return queue{}, fmt.Errorf("parse VisibilityTimeout: %w", err)
	}
	if q.maxMessageBytes, err = strconv.Atoi(cmp.Or(attributes["MaximumMessageSize"], fallbackMessageBytes)); err != nil {
		return queue{}, fmt.Errorf("parse MaximumMessageSize: %w", err)
	}
	q.retention, _ = time.ParseDuration(attributes["MessageRetentionPeriod"] + "s")
	if policy := attributes["RedrivePolicy"]; policy != "" {
		if err := json.Unmarshal([]byte(policy), &q.redrive); err != nil {
			return queue{}, fmt.Errorf("parse RedrivePolicy: %w", err)
		}
	}
	for _, state := range []string{"", "NotVisible", "Delayed"} {
		count, _ := strconv.Atoi(attributes["ApproximateNumberOfMessages"+state]) // An emulator may omit it.
		q.messages += count
	}
	var ok bool
	if q.describedAt, ok = middleware.GetServerTime(output.ResultMetadata); !ok {
		q.describedAt = time.Now()
	}
	return q, nil
}

// checkDeadLetterQueue checks that target can hold the dead letters of source. It compares ARNs,
// because one queue can have several URLs.
func checkDeadLetterQueue(source, target queue) error {
	switch {
	case target.arn == source.arn:
		return errors.New("it is the source queue; use a separate queue")
	case target.redrive.DeadLetterTargetARN == source.arn:
		return errors.New("its redrive policy targets the source queue; remove the policy")
	case target.maxMessageBytes < source.maxMessageBytes:
		return fmt.Errorf("its MaximumMessageSize is %d bytes; raise it to the source queue's %d bytes",
			target.maxMessageBytes, source.maxMessageBytes)
	}
	return nil
}
