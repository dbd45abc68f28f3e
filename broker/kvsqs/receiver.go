package kvsqs

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	maxBatchSize = 10
	// pollWait is the duration of a long poll. It is short because a shutdown waits up to pollGrace
	// for the last poll to finish.
	pollWait  = 2 * time.Second
	pollGrace = 2 * pollWait
	// congestionPause is how often a paused receiver checks whether it can continue.
	congestionPause = 10 * time.Millisecond
)

// receiver receives, hides and deletes the messages of one queue.
type receiver struct {
	api        *sqs.Client
	url        string
	visibility time.Duration
	logger     *slog.Logger
	// denied is a deletion's permanent failure. It ends receiving, because every message would return
	// indefinitely and block its group.
	denied atomic.Pointer[error]

	deletes           *adapter.Batcher[*string] // by receipt handle
	visibilityChanges *adapter.Batcher[visibilityChange]
}

type visibilityChange struct {
	receipt *string
	timeout time.Duration
}

func newReceiver(api *sqs.Client, url string, visibility time.Duration, logger *slog.Logger) *receiver {
	r := &receiver{api: api, url: url, visibility: visibility, logger: logger.With("queue", url)}
	r.deletes = adapter.NewBatcher(r.deleteBatch, maxBatchSize, isPermanent)
	r.visibilityChanges = adapter.NewBatcher(r.changeVisibilityBatch, maxBatchSize, isPermanent)
	return r
}

// receive runs one successful long poll, unless a failure is permanent.
func (r *receiver) receive(ctx context.Context, limit int) ([]types.Message, error) {
	if denied := r.denied.Load(); denied != nil {
		return nil, *denied
	}
	messages, err := adapter.Receive(ctx, r.logger, "SQS", isPermanent, func() ([]types.Message, error) {
		r.waitForCapacity(ctx)
		return r.poll(ctx, limit)
	})
	if isPermanent(err) {
		err = fmt.Errorf("kvsqs: receive from queue %q: %w", r.url, err)
	}
	return messages, err
}

// waitForCapacity waits while deletions or heartbeats are falling behind. More messages would only
// outlast their visibility timeout, and each redelivery counts towards maxReceiveCount.
func (r *receiver) waitForCapacity(ctx context.Context) {
	for ctx.Err() == nil && (r.deletes.Congested() || r.visibilityChanges.Congested()) {
		time.Sleep(congestionPause)
	}
}

func (r *receiver) poll(ctx context.Context, limit int) ([]types.Message, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	request, cancel := adapter.PollContext(ctx, pollGrace)
	defer cancel()
	output, err := call(request, r.api.ReceiveMessage, &sqs.ReceiveMessageInput{
		QueueUrl:                    &r.url,
		MaxNumberOfMessages:         int32(min(limit, maxBatchSize)),
		WaitTimeSeconds:             seconds(pollWait),
		VisibilityTimeout:           seconds(r.visibility),
		MessageAttributeNames:       []string{"All"},
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{types.MessageSystemAttributeNameAll},
	})
	if err != nil {
		return nil, err
	}
	return output.Messages, nil
}

func (r *receiver) delete(ctx context.Context, receipt *string) error {
	err := r.deletes.Do(ctx, receipt)
	if isPermanent(err) {
		err = fmt.Errorf("kvsqs: delete from queue %q, which needs the permission sqs:DeleteMessage: %w", r.url, err)
		r.denied.Store(&err)
	}
	return err
}

func (r *receiver) deleteBatch(ctx context.Context, batch []*string) ([]error, error) {
	input := &sqs.DeleteMessageBatchInput{QueueUrl: &r.url}
	for i, receipt := range batch {
		input.Entries = append(input.Entries, types.DeleteMessageBatchRequestEntry{
			Id: new(strconv.Itoa(i)), ReceiptHandle: receipt,
		})
	}
	output, err := call(ctx, r.api.DeleteMessageBatch, input, withoutRetries)
	if err != nil {
		return nil, err
	}
	return entryErrors(output.Failed, len(batch)), nil
}

func (r *receiver) changeVisibilityBatch(ctx context.Context, batch []visibilityChange) ([]error, error) {
	input := &sqs.ChangeMessageVisibilityBatchInput{QueueUrl: &r.url}
	for i, e := range batch {
		input.Entries = append(input.Entries, types.ChangeMessageVisibilityBatchRequestEntry{
			Id: new(strconv.Itoa(i)), ReceiptHandle: e.receipt, VisibilityTimeout: seconds(e.timeout),
		})
	}
	output, err := call(ctx, r.api.ChangeMessageVisibilityBatch, input, withoutRetries)
	if err != nil {
		return nil, err
	}
	return entryErrors(output.Failed, len(batch)), nil
}

// entryErrors returns the result of each entry. A batch request succeeds even if its entries fail.
func entryErrors(failed []types.BatchResultErrorEntry, entries int) []error {
	results := make([]error, entries)
	for _, f := range failed {
		i, err := strconv.Atoi(aws.ToString(f.Id))
		if err != nil || i < 0 || i >= entries {
			continue
		}
		code := aws.ToString(f.Code)
		results[i] = &smithy.GenericAPIError{Code: code, Message: aws.ToString(f.Message)}
		if f.SenderFault && !isPermanent(results[i]) && !strings.Contains(code, "Throttl") {
			results[i] = fmt.Errorf("%w: %w", adapter.ErrNotHeld, results[i])
		}
	}
	return results
}

// withoutRetries leaves retries to the batcher. The SDK's delays can exceed a visibility timeout,
// and it would resend a heartbeat for a message that has been released since.
func withoutRetries(o *sqs.Options) { o.Retryer = aws.NopRetryer{} }

func (r *receiver) close() {
	r.deletes.Close()
	r.visibilityChanges.Close()
}

func seconds(d time.Duration) int32 { return int32(d / time.Second) }
