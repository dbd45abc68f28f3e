package kvsmq

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const (
	// pollWait is the duration of a long poll. It is short because a shutdown waits for the last one.
	pollWait = 2 * time.Second
	// pause is how often a paused receiver checks whether it can continue.
	pause = 10 * time.Millisecond
)

// receiver receives, hides and deletes the messages of one queue.
type receiver struct {
	client  Client
	queue   queue
	logger  *slog.Logger
	maxHeld int
	held    atomic.Int64
	warned  time.Time
	refused adapter.Backoff // for polls that SMQ ends early
	// These are the times of the last failed poll and of the last unreadable batch.
	failed, unreadable time.Time
	// denied is a deletion's permanent failure. Receiving more would make SMQ throttle the consumer.
	denied atomic.Pointer[error]

	deletes *adapter.Batcher[*lease]
	// SMQ has no batch form of this action, but it needs the same retries and limits.
	changes *adapter.Batcher[visibilityChange]
}

func newReceiver(config Config, q queue, logger *slog.Logger) *receiver {
	r := &receiver{client: config.Client, queue: q, logger: logger.With("queue", q.name),
		maxHeld: cmp.Or(config.MaxHeld, defaultMaxHeld)}
	r.deletes = newBatcher(r.delete, maxBatchSize)
	r.changes = newBatcher(r.changeVisibility, 1)
	return r
}

// receive runs at most one successful long poll. It also returns how long SMQ looked for messages.
func (r *receiver) receive(ctx context.Context, limit int) (messages []stored, polled time.Duration, err error) {
	if denied := r.denied.Load(); denied != nil {
		return nil, 0, fmt.Errorf("kvsmq: delete from queue %q: %w", r.queue.name, *denied)
	}
	if limit = min(limit, maxBatchSize, r.capacity()); limit <= 0 || ctx.Err() != nil {
		return nil, 0, sleep(ctx, pause)
	}
	messages, err = adapter.Receive(ctx, r.logger, "SMQ", new(denials).isPermanent, func() ([]stored, error) {
		defer func(start time.Time) { polled = min(time.Since(start), pollWait) }(time.Now())
		return r.poll(ctx, limit)
	})
	if err != nil {
		return nil, 0, fmt.Errorf("kvsmq: receive from queue %q: %w", r.queue.name, err)
	}
	if len(messages) == 0 && polled < pollWait/2 {
		// Above its limit on long polls, SMQ reports an empty queue at once, and bills the request.
		return nil, 0, r.refused.Wait(ctx)
	}
	r.refused.Reset()
	return messages, polled, nil
}

func (r *receiver) poll(ctx context.Context, limit int) ([]stored, error) {
	ctx, cancel := adapter.PollContext(ctx, 2*pollWait)
	defer cancel()
	if time.Since(r.unreadable) < 2*r.queue.visibility() {
		// One unreadable message fails its whole batch. Receive singly for a while, or the same
		// messages would share its batch again.
		limit = 1
	}
	messages, err := r.client.receive(ctx, r.queue.name, limit)
	if err != nil {
		r.failed = time.Now()
	}
	if err == errUnreadable && limit > 1 {
		r.unreadable = r.failed
	}
	return messages, err
}

// capacity returns how many more messages the receiver can keep hidden.
func (r *receiver) capacity() int {
	if r.deletes.Congested() || r.changes.Congested() {
		return 0
	}
	room := r.maxHeld - int(r.held.Load())
	if room <= 0 && time.Since(r.warned) >= time.Minute {
		r.warned = time.Now()
		r.logger.Warn("receiving is paused at the limit of Config.MaxHeld", "max_held", r.maxHeld)
	}
	return room
}

func (r *receiver) close() {
	r.deletes.Close()
	r.changes.Close()
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}
