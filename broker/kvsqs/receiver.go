package kvsqs

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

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

	deletes, visibilityChanges *batcher
}

func newReceiver(api *sqs.Client, url string, visibility time.Duration, logger *slog.Logger) *receiver {
	r := &receiver{api: api, url: url, visibility: visibility, logger: logger.With("queue", url)}
	r.deletes, r.visibilityChanges = newBatcher(r.deleteBatch), newBatcher(r.changeVisibilityBatch)
	return r
}

// receive runs one successful long poll, unless a failure is permanent.
func (r *receiver) receive(ctx context.Context, limit int) ([]types.Message, error) {
	var backoff adapter.Backoff
	for {
		r.waitForCapacity(ctx)
		messages, err := r.poll(ctx, limit)
		switch {
		case err == nil:
			return messages, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case isPermanent(err):
			return nil, fmt.Errorf("kvsqs: receive from queue %q: %w", r.url, err)
		}
		r.logger.Warn("cannot receive from SQS; retrying", "error", err)
		if err := backoff.Wait(ctx); err != nil {
			return nil, err
		}
	}
}

// waitForCapacity waits while deletions or heartbeats are falling behind. More messages would only
// outlast their visibility timeout, and each redelivery counts towards maxReceiveCount.
func (r *receiver) waitForCapacity(ctx context.Context) {
	for ctx.Err() == nil && (r.deletes.congested() || r.visibilityChanges.congested()) {
		time.Sleep(congestionPause)
	}
}

// poll runs one long poll, and lets the request finish even after ctx is cancelled. SQS continues
// an abandoned long poll, so the messages that it selected would otherwise stay hidden for a whole
// visibility timeout.
func (r *receiver) poll(ctx context.Context, limit int) ([]types.Message, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	request, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(pollGrace, cancel) })
	defer stop()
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

func (r *receiver) deleteBatch(ctx context.Context, batch []*entry) ([]types.BatchResultErrorEntry, error) {
	input := &sqs.DeleteMessageBatchInput{QueueUrl: &r.url}
	for i, e := range batch {
		input.Entries = append(input.Entries, types.DeleteMessageBatchRequestEntry{
			Id: new(strconv.Itoa(i)), ReceiptHandle: e.receipt,
		})
	}
	output, err := call(ctx, r.api.DeleteMessageBatch, input, withoutRetries)
	if err != nil {
		return nil, err
	}
	return output.Failed, nil
}

func (r *receiver) changeVisibilityBatch(ctx context.Context, batch []*entry) ([]types.BatchResultErrorEntry, error) {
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
	return output.Failed, nil
}

// withoutRetries leaves retries to the batcher. The SDK's delays can exceed a visibility timeout,
// and it would resend a heartbeat for a message that has been released since.
func withoutRetries(o *sqs.Options) { o.Retryer = aws.NopRetryer{} }

func (r *receiver) close() {
	r.deletes.close()
	r.visibilityChanges.close()
}

func seconds(d time.Duration) int32 { return int32(d / time.Second) }
