package kvservicebus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"golang.org/x/sync/semaphore"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const (
	// maxBatchSize is small because unused credit stays on the link. The SDK hands back the
	// messages that arrive between two polls, and those count towards the namespace's quota.
	maxBatchSize    = 100
	batchWait       = 5 * time.Millisecond
	congestionDelay = 20 * time.Millisecond
	closeTimeout    = 5 * time.Second
)

var errLinkLost = errors.New("the link or the connection was lost")

// receiver reads an entity or its dead-letter queue.
type receiver struct {
	link     link
	name     string
	run      consume.SourceConfig
	logger   *slog.Logger
	backlog  atomic.Int64 // unfinished settlements and renewals
	retrying atomic.Int64 // settlements whose first attempt failed
	timeouts atomic.Int64 // settlements that timed out on their link
	// unsettled also counts deliveries whose lock was lost, so it matters only until lockedUntil.
	unsettled   atomic.Int64
	lockedUntil atomic.Pointer[time.Time] // when the latest lock expires

	// Only poll uses these fields.
	losses      int       // consecutive polls that found the link dead
	singleUntil time.Time // when batches may have several messages again
}

// openReceiver returns a receiver whose first request has succeeded. The SDK connects only then.
func openReceiver(
	ctx context.Context, c Config, run consume.SourceConfig, part azservicebus.SubQueue,
	first func(*receiver, context.Context) error,
) (*receiver, error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	r := &receiver{run: run, link: link{attaching: semaphore.NewWeighted(1)}}
	options := &azservicebus.ReceiverOptions{ReceiveMode: azservicebus.ReceiveModePeekLock, SubQueue: part}
	if c.Queue != "" {
		r.name = c.Queue
		r.link.create = func() (*sdkReceiver, error) { return c.Client.NewReceiverForQueue(c.Queue, options) }
	} else {
		r.name = c.Topic + "/Subscriptions/" + c.Subscription
		r.link.create = func() (*sdkReceiver, error) {
			return c.Client.NewReceiverForSubscription(c.Topic, c.Subscription, options)
		}
	}
	if err := r.link.replace(ctx); err != nil {
		return nil, err
	}
	r.logger = cmp.Or(run.Logger, slog.Default()).With("entity", r.name)
	if err := first(r, ctx); err != nil {
		r.close(ctx)
		return nil, fmt.Errorf("open %q: %w", r.name, adapter.RequestError(err, isPermanent))
	}
	return r, nil
}

// probe checks that the entity can be read, without locking a message.
func (r *receiver) probe(ctx context.Context) error {
	if _, err := r.peek(ctx, 1, 1); !errors.Is(err, errUnreadable) {
		return err
	}
	return nil
}

func (r *receiver) peek(ctx context.Context, from int64, limit int) ([]*message, error) {
	return r.link.fetch(ctx, requestTimeout, func(ctx context.Context, sdk *sdkReceiver) ([]*message, error) {
		return sdk.PeekMessages(ctx, limit, &azservicebus.PeekMessagesOptions{FromSequenceNumber: &from})
	})
}

// poll returns neither messages nor an error if nothing arrives in time.
func (r *receiver) poll(ctx context.Context, limit int, wait time.Duration) ([]*message, error) {
	// New messages would compete for the quota with the ones that are already locked.
	for r.retrying.Load() > 0 || r.backlog.Load() >= adapter.MaxBacklog {
		select {
		case <-time.After(congestionDelay):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if time.Now().Before(r.singleUntil) {
		limit = 1
	}
	messages, err := r.link.fetch(ctx, wait, func(ctx context.Context, sdk *sdkReceiver) ([]*message, error) {
		options := &azservicebus.ReceiveMessagesOptions{TimeAfterFirstMessage: batchWait}
		return sdk.ReceiveMessages(ctx, min(limit, maxBatchSize), options)
	})
	if err == nil && len(messages) == 0 { // The SDK hides the failures that it considers transient.
		return nil, r.linkLost(ctx)
	}
	r.losses = 0
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return nil, ctx.Err()
	case errors.Is(err, errUnreadable): // The batch will return together, and would be lost again.
		r.singleUntil = time.Now().Add(maxStall)
	case err != nil && ctx.Err() == nil:
		r.link.detached.Store(true)
	}
	return messages, err
}

// linkLost replaces a link that stays dead. The SDK keeps one that was detached as busy or timed out.
func (r *receiver) linkLost(ctx context.Context) error {
	r.link.detached.Store(true)
	if r.losses++; r.losses < 2 {
		return errLinkLost
	}
	return cmp.Or(r.link.replace(ctx), errLinkLost)
}

// close ignores a failure, because no settlement depends on it.
func (r *receiver) close(ctx context.Context) {
	_ = call(ctx, closeTimeout, r.link.current.Load().Close)
}

func (r *receiver) wrap(action string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("kvservicebus: %s %q: %w", action, r.name, err)
}
