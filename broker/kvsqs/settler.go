package kvsqs

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

// maxHold is the maximum time for which SQS hides a message after one receive, minus a margin for
// request latency. SQS rejects an extension beyond its limit instead of shortening the extension.
const maxHold = 12*time.Hour - time.Minute

// ownership holds a context that stays active while SQS hides a message from other workers.
type ownership struct {
	ctx  context.Context
	lose context.CancelFunc
}

// settler settles one delivery of a message.
type settler struct {
	source   *Source
	message  types.Message
	received time.Time
	owned    ownership
	expiry   *time.Timer // gives up ownership at hiddenUntil
	// hiddenUntil is when the visibility timeout expires.
	hiddenUntil time.Time
	// copyID is the deduplication ID of the dead-letter copy. It lets a FIFO dead-letter queue
	// deduplicate retries of this copy without dropping other messages that have the same body or
	// the same original deduplication ID.
	copyID string
}

func newSettler(source *Source, message types.Message, owned ownership) *settler {
	now, visibility := time.Now(), source.receiver.visibility
	return &settler{
		source: source, message: message, received: now, copyID: rand.Text(),
		owned: owned, expiry: time.AfterFunc(visibility, owned.lose), hiddenUntil: now.Add(visibility),
	}
}

func (s *settler) Heartbeat(ctx context.Context) error {
	start := time.Now()
	extension := min(s.source.receiver.visibility, maxHold-start.Sub(s.received)).Truncate(time.Second)
	if extension <= 0 || s.owned.ctx.Err() != nil {
		return nil // The timeout can no longer be extended, so SQS will redeliver the message.
	}
	err := s.setVisibility(ctx, extension)
	switch {
	case err == nil:
		s.hiddenUntil = start.Add(extension)
		s.expiry.Reset(time.Until(s.hiddenUntil))
	case errors.Is(err, errNotHeld):
		s.owned.lose()
	}
	return err
}

func (s *settler) Ack(ctx context.Context) error {
	s.expiry.Stop()
	return s.source.receiver.deletes.do(ctx, s.message.ReceiptHandle, 0)
}

func (s *settler) Release(ctx context.Context) error {
	s.expiry.Stop()
	if s.owned.ctx.Err() != nil {
		return nil // another worker may hold the message now
	}
	return s.setVisibility(ctx, 0)
}

func (s *settler) setVisibility(ctx context.Context, timeout time.Duration) error {
	return s.source.receiver.visibilityChanges.do(ctx, s.message.ReceiptHandle, timeout)
}
