package kvsqs

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// maxBatchBytes is below the limit of SQS, which is 1 MiB, so that compatible servers accept it too.
const maxBatchBytes = 256 << 10

// sender combines concurrent messages into batch requests, because a FIFO queue's quota counts requests.
type sender struct {
	client *sqs.Client

	mu       sync.Mutex
	batchers map[string]*adapter.Batcher[outgoing] // by queue URL
}

// outgoing is a message and its caller's context.
type outgoing struct {
	ctx     context.Context
	message *sqs.SendMessageInput
}

// send returns nil only if SQS has stored the message.
func (s *sender) send(ctx context.Context, message *sqs.SendMessageInput) error {
	s.mu.Lock()
	batcher := s.batchers[*message.QueueUrl]
	if batcher == nil {
		// Every failure is final here, because the SDK and the relay already retry.
		batcher = adapter.NewBatcher(s.sendAll, maxBatchSize, func(error) bool { return true })
		s.batchers[*message.QueueUrl] = batcher
	}
	s.mu.Unlock()
	return batcher.Do(ctx, outgoing{ctx, message})
}

// sendAll makes as many concurrent requests as the size of the messages requires.
func (s *sender) sendAll(ctx context.Context, all []outgoing) ([]error, error) {
	results := make([]error, len(all))
	var requests sync.WaitGroup
	for start := 0; start < len(all); {
		end := start + batchLength(all[start:])
		batch, batchResults := all[start:end], results[start:end]
		requests.Go(func() { copy(batchResults, s.sendBatch(ctx, batch)) })
		start = end
	}
	requests.Wait()
	return results, nil
}

// batchLength returns how many of the first messages fit in one request, which is at least one.
func batchLength(all []outgoing) int {
	size := 0
	for i, o := range all {
		if size += messageSize(o.message); size > maxBatchBytes {
			return max(i, 1)
		}
	}
	return len(all)
}

func (s *sender) sendBatch(ctx context.Context, batch []outgoing) []error {
	if len(batch) == 1 {
		return s.sendEach(batch)
	}
	input := &sqs.SendMessageBatchInput{QueueUrl: batch[0].message.QueueUrl}
	for i, o := range batch {
		input.Entries = append(input.Entries, types.SendMessageBatchRequestEntry{
			Id: new(strconv.Itoa(i)), MessageBody: o.message.MessageBody, MessageAttributes: o.message.MessageAttributes,
			MessageGroupId: o.message.MessageGroupId, MessageDeduplicationId: o.message.MessageDeduplicationId,
		})
	}
	switch output, err := call(ctx, s.client.SendMessageBatch, input); {
	case err == nil:
		return sendResults(output, len(batch))
	case isRejection(err): // A single entry may be the cause.
		return s.sendEach(batch)
	default:
		return slices.Repeat([]error{err}, len(batch))
	}
}

func (s *sender) sendEach(batch []outgoing) []error {
	results := make([]error, len(batch))
	var requests sync.WaitGroup
	for i, o := range batch {
		requests.Go(func() { results[i] = send(o.ctx, s.client, o.message) })
	}
	requests.Wait()
	return results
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
