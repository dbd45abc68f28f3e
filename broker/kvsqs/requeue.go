package kvsqs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

var (
	errRequeueDisabled = errors.New("set Config.RequeueSkipped if their order may change")
	errOriginUnlabeled = errors.New("a copy would lose its age or origin, which its labels do not record")
)

// requeue moves a turn's skipped copies to the back of their FIFO message group, which is the only
// way to reach the copies behind them. If that fails, the group stays blocked.
func (r *replay) requeue(ctx context.Context, t *turn) {
	group := t.blocking[0].Attributes[groupAttribute]
	if slices.ContainsFunc(t.blocking, wouldLoseOrigin) {
		r.end.block(group, errOriginUnlabeled)
		return
	}
	if !r.source.config.RequeueSkipped {
		r.end.block(group, errRequeueDisabled)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, replayVisibility)
	defer cancel()
	r.requeuing[group] = true
	for _, letter := range t.blocking {
		if err := r.moveToBack(ctx, letter); err != nil {
			r.end.block(group, err)
			return
		}
		t.remaining = slices.DeleteFunc(t.remaining, func(c heldCopy) bool { return c.id == *letter.MessageId })
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	t.more, r.progress = true, time.Now()
}

// wouldLoseOrigin reports whether describeCopy relies on attributes that a send cannot set. A copy
// that looked younger could be applied again after its key has expired.
func wouldLoseOrigin(letter types.Message) bool {
	return label(letter, originalTimeAttribute) == "" || letter.Attributes[redriveSourceAttribute] != ""
}

func (r *replay) moveToBack(ctx context.Context, letter types.Message) error {
	queue := r.source.receiver
	id, err := sendForID(ctx, queue.api, &sqs.SendMessageInput{
		QueueUrl: &queue.url, MessageBody: letter.Body, MessageAttributes: letter.MessageAttributes,
		MessageSystemAttributes: traceOf(letter), MessageGroupId: new(letter.Attributes[groupAttribute]),
		MessageDeduplicationId: letter.MessageId,
	})
	if err != nil {
		return fmt.Errorf("send a copy, which needs the permission sqs:SendMessage: %w", err)
	}
	r.end.requeued[id] = true
	return queue.delete(ctx, letter.ReceiptHandle)
}
