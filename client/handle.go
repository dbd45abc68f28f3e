package client

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/internal/sys/backoff"
)

// maxWaitForHolder keeps the duplicates of a hung handler's message from occupying every worker.
const maxWaitForHolder = time.Minute

// holderBackoff is the backoff with which Handle waits for another worker.
var holderBackoff = backoff.New(5*time.Millisecond, time.Second)

// Handler processes a message. It does not run for a duplicate, unless it runs without a lease (see
// [WithoutLease]). It runs again after a crash, a failure or a lost race, so declare side effects
// with [WithExternal]. w.Txn commits atomically with the message's completion, and result is stored
// and returned for duplicates.
//
// An error or panic leaves the message incomplete; wrap errors with [NotSent] or [GiveUp] as for
// [Grant.Abandon], or with [RetryLater]. Return a definitive failure, such as a declined payment,
// as a result instead. The first 1,024 bytes of an error's text are stored in the message's record.
type Handler func(ctx context.Context, w *Work) (result []byte, err error)

// Handle runs h for a message and commits its transaction exactly once.
//
// By default, Handle takes a lease of 5 seconds on the message, and renews it until h returns or ctx
// has been done for 1 minute. While the cluster responds slowly, the lease lasts up to 45 seconds. If
// another worker has such a lease, Handle waits up to 1 minute for that worker to finish, or for the
// lease to expire. A client's calls for one entity run in the order of their start, except that h can
// call Handle with its context for a message with a lower sequence.
//
// With [WithExternal] or [WithLease], h runs only while the consumer holds a [Grant], and it receives
// the grant's context. h runs again if a key that it read with [Work.Get] has changed.
//
// If h succeeds, Handle records the result even if ctx is done. This can take up to 5 more seconds.
//
// If m.Delivery is set, Handle calls:
//
//   - Ack if the message was processed, is a duplicate or is stale;
//   - DeadLetter if the message conflicts with another message, is permanently rejected or is
//     invalid, which includes a missing [Message.Sequence];
//   - Retry with exponential backoff if h or its transaction fails (see [WithMaxAttempts]);
//   - Retry after the lease expires if another worker still holds the lease;
//   - Retry after 1 minute if the message is uncertain, until an operator resolves it;
//   - Retry after 1 second if the cluster is unavailable, full or below the transaction's feature
//     level, the consumer is paused or misconfigured, or an [OpCheckLock] fails.
//
// The return values are the same as for [Consumer.Process]. An error from h is wrapped in an
// [*Error].
func (c *Consumer) Handle(ctx context.Context, m Message, h Handler) (Receipt, error) {
	d := c.direct.newTask(m).handle(ctx, h)
	if d.action == actionStop && !errors.Is(d.err, ErrClosed) {
		c.client.config.Log.Error("consumer is misconfigured; the message was not consumed",
			c.logArgs(&m, "consumer", c.name, "err", d.err)...)
	}
	if m.Delivery != nil {
		if err := d.reportTo(m.Delivery); err != nil {
			c.client.config.Log.Warn("failed to report the delivery result to the queue",
				c.logArgs(&m, "consumer", c.name, "err", err)...)
		}
	}
	return d.receipt, d.err
}

// handle validates the consumer and attempts to process the message. It tries again while another
// worker has the default lease. If it returned instead, the caller's next message would overtake this
// one after a crash, and could make it stale.
func (t *task) handle(ctx context.Context, h Handler) disposition {
	if err := t.worker.validate("handle"); err != nil {
		return t.dispose(Receipt{}, err)
	}
	ctx, endTurn := t.awaitEntityTurn(ctx)
	defer endTurn()
	d := t.attemptUntilCurrent(ctx, h)
	waitingSince := time.Now()
	for polls := 0; t.waitsForHolder(d.err) && time.Since(waitingSince) < maxWaitForHolder; polls++ {
		t.worker.client.driver.Sleep(ctx, holderBackoff.Delay(polls))
		if ctx.Err() != nil {
			break
		}
		d = t.attemptUntilCurrent(ctx, h)
	}
	return d
}

// attemptUntilCurrent repeats an attempt for as long as its result is outdated, as after a lost race.
func (t *task) attemptUntilCurrent(ctx context.Context, h Handler) disposition {
	d := t.attempt(ctx, h)
	for d.rerun {
		t.worker.client.driver.Sleep(ctx, d.delay)
		d = t.attempt(ctx, h)
	}
	return d
}

// waitsForHolder reports whether err means that another worker has taken the message, and that a
// crash of that worker would block it no longer than a hidden lease can.
func (t *task) waitsForHolder(err error) bool {
	if err == nil || t.worker.mode.showsLease() {
		return false
	}
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Is(ErrStopped) {
		return false
	}
	longestWait := maxGrownLease
	if t.worker.mode.kind == noLease { // Each poll can run the handler.
		longestWait = defaultLease
	}
	endsSoon := e.Is(ErrInProgress) && e.RetryAfter <= longestWait
	return endsSoon || e.Is(ErrFenced)
}

func (d *disposition) reportTo(queue Delivery) error {
	switch d.action {
	case actionAck:
		return queue.Ack()
	case actionDeadLetter:
		return queue.DeadLetter(d.err)
	}
	return queue.Retry(d.delay)
}
