package kvsqs

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

const (
	// maxBatchBytes is below the limit of SQS, which is 1 MiB, so that compatible servers accept it.
	maxBatchBytes = 256 << 10
	// requestInterval keeps partial batches below a FIFO queue's quota of 300 requests per second.
	requestInterval = 4 * time.Millisecond
)

// errSendAlone tells a caller to send its message in a request of its own.
var errSendAlone = errors.New("the message is not part of a batch")

// fifoSender combines the messages for one FIFO queue into batches, because its quota counts
// requests. Unlike adapter.Batcher, it never waits for a request in flight, because a relay sends
// an order key's events one at a time, so waiting would halve each key's throughput.
type fifoSender struct {
	client *sqs.Client

	mu          sync.Mutex
	waiting     []outgoing
	nextRequest time.Time // until then, only a full batch is sent
}

// outgoing is a message and its caller.
type outgoing struct {
	ctx     context.Context
	message *sqs.SendMessageInput
	result  chan error
}

// send returns nil only if SQS has stored the message.
func (s *fifoSender) send(ctx context.Context, message *sqs.SendMessageInput) error {
	result := make(chan error, 1)
	s.add(outgoing{ctx, message, result})
	select {
	case err := <-result:
		if errors.Is(err, errSendAlone) {
			return send(ctx, s.client, message)
		}
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *fifoSender) add(o outgoing) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) > 0 && batchBytes(s.waiting)+messageSize(o.message) > maxBatchBytes {
		s.flush()
	}
	s.waiting = append(s.waiting, o)
	switch delay := time.Until(s.nextRequest); {
	case delay <= 0 || len(s.waiting) == maxBatchSize:
		s.flush()
	case len(s.waiting) == 1:
		time.AfterFunc(delay, s.flushIfDue)
	}
}

func batchBytes(batch []outgoing) (size int) {
	for _, o := range batch {
		size += messageSize(o.message)
	}
	return size
}

func (s *fifoSender) flushIfDue() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) > 0 && time.Until(s.nextRequest) <= 0 {
		s.flush()
	}
}

// flush sends the waiting messages whose callers have not given up. It requires s.mu.
func (s *fifoSender) flush() {
	batch := slices.DeleteFunc(s.waiting, func(o outgoing) bool { return o.ctx.Err() != nil })
	s.waiting, s.nextRequest = nil, time.Now().Add(requestInterval)
	go func() {
		for i, err := range s.sendBatch(batch) {
			batch[i].result <- err
		}
	}()
}

func (s *fifoSender) sendBatch(batch []outgoing) []error {
	if len(batch) < 2 {
		return slices.Repeat([]error{errSendAlone}, len(batch))
	}
	input := &sqs.SendMessageBatchInput{QueueUrl: batch[0].message.QueueUrl}
	for i, o := range batch {
		input.Entries = append(input.Entries, types.SendMessageBatchRequestEntry{
			Id: new(strconv.Itoa(i)), MessageBody: o.message.MessageBody, MessageAttributes: o.message.MessageAttributes,
			MessageGroupId: o.message.MessageGroupId, MessageDeduplicationId: o.message.MessageDeduplicationId,
		})
	}
	ctx, cancel := batchContext(batch)
	defer cancel()
	output, err := call(ctx, s.client.SendMessageBatch, input)
	if err == nil {
		return sendResults(output, len(batch))
	}
	if isRejection(err) { // A single entry may be the cause.
		err = errSendAlone
	}
	return slices.Repeat([]error{err}, len(batch))
}

// batchContext has the values of the first caller's context, and is done when all callers' are.
func batchContext(batch []outgoing) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(batch[0].ctx))
	go func() {
		defer cancel()
		for _, o := range batch {
			select {
			case <-o.ctx.Done():
			case <-ctx.Done():
			}
		}
	}()
	return ctx, cancel
}

// sendResults counts an entry as stored only if the response says so.
func sendResults(output *sqs.SendMessageBatchOutput, entries int) []error {
	results := make([]error, entries)
	for i := range results {
		id := strconv.Itoa(i)
		results[i] = errNoMessageID
		for _, stored := range output.Successful {
			if aws.ToString(stored.Id) == id && aws.ToString(stored.MessageId) != "" {
				results[i] = nil
			}
		}
		for _, failed := range output.Failed {
			if aws.ToString(failed.Id) == id {
				results[i] = &smithy.GenericAPIError{Code: aws.ToString(failed.Code), Message: aws.ToString(failed.Message)}
			}
		}
	}
	return results
}

// isRejection reports whether SQS refused a whole request, for a reason other than throttling.
func isRejection(err error) bool {
	response, ok := errors.AsType[*smithyhttp.ResponseError](err)
	if !ok || response.HTTPStatusCode()/100 != 4 || response.HTTPStatusCode() == http.StatusTooManyRequests {
		return false
	}
	failure, ok := errors.AsType[smithy.APIError](err)
	return !ok || !strings.Contains(failure.ErrorCode(), "Throttl")
}
