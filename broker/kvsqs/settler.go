package kvsqs

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// maxHold is the maximum time for which SQS hides a message after one receive, minus a margin for
// request latency. SQS rejects an extension beyond its limit instead of shortening the extension.
const maxHold = 12*time.Hour - time.Minute

// settler settles one delivery of a message.
type settler struct {
	source   *Source
	message  types.Message
	received time.Time
	hold     *adapter.Hold
	// copyID is the deduplication ID of the dead-letter copy. It lets a FIFO dead-letter queue
	// deduplicate retries of this copy without dropping other messages that have the same body or
	// the same original deduplication ID.
	copyID string
}

func newSettler(source *Source, message types.Message, owned adapter.Ownership) *settler {
	return &settler{
		source: source, message: message, received: time.Now(), copyID: rand.Text(),
		hold: owned.Hold(source.receiver.visibility),
	}
}

func (s *settler) Heartbeat(ctx context.Context) error {
	extension := min(s.source.receiver.visibility, maxHold-time.Since(s.received)).Truncate(time.Second)
	if extension <= 0 {
		return nil // The timeout can no longer be extended, so SQS will redeliver the message.
	}
	return s.hold.Renew(extension, func() error { return s.setVisibility(ctx, extension) })
}

func (s *settler) Ack(ctx context.Context) error {
	s.hold.Stop()
	return s.source.receiver.delete(ctx, s.message.ReceiptHandle)
}

func (s *settler) Release(ctx context.Context) error {
	s.hold.Stop()
	if s.hold.Lost() {
		return nil // another worker may hold the message now
	}
	return s.setVisibility(ctx, 0)
}

func (s *settler) setVisibility(ctx context.Context, timeout time.Duration) error {
	return s.source.receiver.visibilityChanges.Do(ctx, visibilityChange{s.message.ReceiptHandle, timeout})
}
