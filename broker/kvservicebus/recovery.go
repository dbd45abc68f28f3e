package kvservicebus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// stallWait is how soon a new link must deliver for the old one to be reported as stalled.
const stallWait = 5 * time.Second

// confirm returns a permanent error only if a new link is rejected too. The service uses the same
// conditions when it closes a single link or connection, and a new link also gets a new token.
func (r *receiver) confirm(ctx context.Context, err error) error {
	if !isPermanent(err) || r.link.replace(ctx) != nil {
		return err
	}
	return cmp.Or(r.probe(ctx), fmt.Errorf("%w: %v", errLinkLost, err))
}

// receive is poll, but it also replaces a link that the service may have dropped without notice. A
// peek cannot confirm that: it uses the management link, and does not show which messages are locked.
// So the link is replaced only if it holds no lock, which makes a needless replacement harmless.
func (r *receiver) receive(ctx context.Context, limit int, wait time.Duration) ([]*message, error) {
	if messages, err := r.poll(ctx, limit, wait); err != nil || len(messages) > 0 {
		return messages, err
	}
	waiting, err := r.peek(ctx, 1, 1)
	if !errors.Is(err, errUnreadable) && len(waiting) == 0 {
		return nil, err
	}
	if r.unsettled.Load() > 0 && time.Now().Before(valueOf(r.lockedUntil.Load())) {
		r.logger.Info("the link is idle, and may have been dropped; it can be replaced once its locks have ended")
		return nil, nil
	}
	if err := r.link.replace(ctx); err != nil {
		return nil, err
	}
	messages, err := r.poll(ctx, limit, min(wait, stallWait))
	if len(messages) > 0 {
		r.logger.Info("replaced an idle link, and the new one delivered messages")
	}
	return messages, err
}

// noteLock records a new or renewed lock.
func (r *receiver) noteLock(duration time.Duration) {
	r.lockedUntil.Store(new(time.Now().Add(duration)))
}
