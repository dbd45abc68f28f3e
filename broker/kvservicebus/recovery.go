package kvservicebus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
)

const (
	// stallWait is how long an idle link has to deliver a message that is known to be available.
	stallWait = 5 * time.Second
	// maxSearchPages limits one search, because an entity can hold many scheduled messages.
	maxSearchPages = 10
)

var errLinkStalled = errors.New("the link delivered nothing although a message is available, so it was replaced")

// confirm returns a permanent error only if a new link is rejected too. The service uses the same
// conditions when it closes a single link or connection, and a new link also gets a new token.
func (r *receiver) confirm(ctx context.Context, err error) error {
	if !isPermanent(err) || r.link.replace(ctx) != nil {
		return err
	}
	return cmp.Or(r.probe(ctx), fmt.Errorf("%w: %v", errLinkLost, err))
}

// receive is poll, but it also replaces a link that the service has dropped without notice. A
// successful peek does not rule that out, because it uses the management link.
func (r *receiver) receive(ctx context.Context, limit int, wait time.Duration) ([]*message, error) {
	if messages, err := r.poll(ctx, limit, wait); err != nil || len(messages) > 0 {
		return messages, err
	}
	waiting, err := r.findAvailable(ctx)
	if waiting == nil {
		return nil, err
	}
	// The message may have only just arrived, and another worker may take it.
	if messages, err := r.poll(ctx, limit, min(wait, stallWait)); err != nil || len(messages) > 0 {
		return messages, err
	}
	number := valueOf(waiting.SequenceNumber)
	next, err := r.peek(ctx, number, 1)
	if len(next) == 0 || valueOf(next[0].SequenceNumber) != number || !isAvailable(next[0]) {
		return nil, err
	}
	r.timeouts.Add(1) // Earlier messages can no longer be settled on their link.
	return nil, cmp.Or(r.link.replace(ctx), errLinkStalled)
}

// findAvailable returns a message that the service should deliver, or nil. If it stops at
// maxSearchPages, the next call continues from there.
func (r *receiver) findAvailable(ctx context.Context) (*message, error) {
	for range maxSearchPages {
		page, err := r.peek(ctx, max(r.searchFrom, 1), maxBatchSize)
		if err != nil && !errors.Is(err, errUnreadable) {
			return nil, err
		}
		if r.searchFrom = 0; len(page) == 0 {
			break
		}
		if i := slices.IndexFunc(page, isAvailable); i >= 0 {
			return page[i], nil
		}
		r.searchFrom = valueOf(page[len(page)-1].SequenceNumber) + 1
	}
	return nil, nil
}

func isAvailable(m *message) bool {
	now := time.Now()
	expired := valueOf(m.TimeToLive) > 0 && valueOf(m.ExpiresAt).Before(now)
	return m.State == azservicebus.MessageStateActive && valueOf(m.LockedUntil).Before(now) && !expired
}
