package engine

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Batch is one request that carries the inbox calls of several callers, one message each. Each
// caller can stop waiting on its own.
type Batch struct {
	driver  *Driver
	call    *call
	batch   *kvoncev1.ProcessBatch
	endSpan func(*Error)

	// The driver's mutex guards the remaining fields.

	// left counts the callers that have stopped waiting.
	left int
	// withdrawn is the reason why the batch had not run when a caller withdrew it, or nil.
	withdrawn *Error
}

// StartBatch queues a ProcessBatch command, and does not wait. The context supplies only values. The
// deadline is the latest of the callers', or zero if any caller has none. The caller must call Wait.
func (d *Driver) StartBatch(ctx context.Context, cmd Command, deadline time.Time) *Batch {
	x := newCommand(kindWrite, cmd)
	if !deadline.IsZero() { // Overload may shed the batch, as it would its calls.
		x.setDeadline(&d.config, deadline, time.Now())
	}
	b := &Batch{driver: d, call: x, batch: cmd.Proto.GetProcessBatch(), endSpan: d.startSpan(ctx, x)}
	if err := d.begin(context.WithoutCancel(ctx), x); err != nil {
		x.finished = true
		x.err = err
		close(x.done)
	}
	return b
}

// Wait blocks until the batch has finished, and also reports whether any caller had left by then.
// After an error, the reply's Lost field is set if the batch may have run.
func (b *Batch) Wait() (r Reply, callerLeft bool, err *Error) {
	<-b.call.done
	r, callerLeft, err = b.driver.batchResult(b)
	b.endSpan(err)
	return r, callerLeft, err
}

// Leave returns the error for the caller of message i, which stops waiting, or nil if the result has
// arrived. A batch that cannot have run is withdrawn, so that this caller's message is never
// applied. Any other batch continues, so that the other callers get its original response.
func (b *Batch) Leave(i int) *Error { return b.driver.leaveBatch(b, i) }

// batchResult holds the mutex, because the response to an abandoned call can be evicted at any time.
func (d *Driver) batchResult(b *Batch) (r Reply, callerLeft bool, err *Error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	x := b.call
	r = Reply{Response: x.response, Node: x.node, Sent: x.sent}
	if x.err != nil && x.err.Outcome != NotApplied {
		r.Lost = x.asLost()
	}
	return r, b.left > 0, x.err
}

func (d *Driver) leaveBatch(b *Batch, i int) *Error {
	d.mu.Lock()
	defer d.mu.Unlock()
	x := b.call
	messages := b.batch.GetMessages()
	b.left++
	var reason *Error
	switch {
	case x.finished:
		return b.withdrawn
	case x.attempts.noEffect():
		b.withdrawn = d.engine.abandon(x, nil)
		return b.withdrawn
	case b.left == len(messages):
		reason = d.engine.abandon(x, nil)
	default:
		reason = d.engine.abandonPart(x)
	}
	if messages[i].GetBegin() != nil {
		begin := disownedBegin{consumer: b.batch.GetConsumer(), key: messages[i].GetMessageKey(), position: i}
		d.engine.disown(x, begin, time.Now())
		d.wakeLocked()
	}
	return reason
}
