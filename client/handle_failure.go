package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/internal/sys/backoff"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// raceBackoff spreads out the reruns of handlers that compete for a key.
var raceBackoff = backoff.New(2*time.Millisecond, 500*time.Millisecond)

// racesBeforeWarning lost races take about 5 seconds.
const racesBeforeWarning = 20

// attemptFailure describes a handler run that did not complete its message.
type attemptFailure struct {
	err error
	// action is actionRetry, unless a shutdown, the cluster or the configuration is at fault.
	action nextAction
	// interrupted marks a cancellation or timeout. The message is then retried under the same rules
	// as after a crash.
	interrupted        bool
	inCommit, lostRace bool
	// excused marks a failure that is attributed to an outage.
	excused bool
}

// counts reports whether the failure is recorded and counts towards the attempt limit.
func (f *attemptFailure) counts() bool { return f.action == actionRetry && !f.lostRace && !f.excused }

func commitFailure(err error) *attemptFailure {
	return &attemptFailure{err: err, action: actionFor(err), inCommit: true, lostRace: errors.Is(err, errLostRace)}
}

// handlerFailure decides whether a handler's error is the fault of the message.
func (t *task) handlerFailure(ctx, handlerCtx context.Context, w *Work, err error) *attemptFailure {
	f := &attemptFailure{err: err, action: actionRetry, interrupted: handlerCtx.Err() != nil || isInterruption(err)}
	// A deadline passed to Handle applies to one message, so exceeding it counts as a failure. A
	// deadline passed to Run means a shutdown instead.
	shutdown := errors.Is(ctx.Err(), context.Canceled) || (ctx.Err() != nil && t.worker.inRun)
	cause := context.Cause(handlerCtx)
	renewalFailed := w.Grant != nil && w.Grant.terms.renews && (errors.Is(cause, ErrLeaseOver) || errors.Is(cause, ErrFenced))
	switch _, readErr := w.reads.snapshot(); {
	case consume.HandlerGaveUp(err):
	case shutdown || renewalFailed:
		f.action = actionWait
	case readErr != nil:
		f.action = actionFor(readErr)
	}
	return f
}

// isInterruption recognizes cancellations and timeouts from contexts, networks, HTTP and gRPC.
func isInterruption(err error) bool {
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return true
	}
	code := status.Code(err)
	return code == codes.Canceled || code == codes.DeadlineExceeded ||
		errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// settleFailure records a failure, and ends the grant, which is nil if the handler had none.
func (t *task) settleFailure(ctx context.Context, g *Grant, f *attemptFailure) disposition {
	if g == nil {
		return t.failWithoutGrant(ctx, f)
	}
	return t.fail(ctx, g, f)
}

// failWithoutGrant acquires a grant in order to record a failure. Requesting the grant also reveals
// if the handler failed only because its message is a duplicate.
func (t *task) failWithoutGrant(ctx context.Context, f *attemptFailure) disposition {
	if !f.counts() {
		return t.retryAfterFailure(f, handlerFailed(NotApplied, f.err, nil))
	}
	g, done, err := t.worker.acquire(ctx, t.message, t.terms())
	if done != nil {
		return t.dispose(*done, nil)
	}
	if _, decided := errors.AsType[*MessageError](err); decided {
		return t.dispose(Receipt{}, err)
	}
	if err != nil {
		d := t.dispose(Receipt{}, err)
		d.err = handlerFailed(NotApplied, f.err, err)
		return d
	}
	return t.fail(ctx, g, f)
}

// fail ends a grant after a failure.
func (t *task) fail(ctx context.Context, g *Grant, f *attemptFailure) disposition {
	if !t.worker.inRun { // Handle can limit the wait, because the broker redelivers the message after an outage.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, grace.Period)
		defer cancel()
	}
	f.excused = f.counts() && t.excuses(g, f.err)
	t.count(g, f)
	switch t.worker.mode.endingAfter(f, t.worker.inRun) {
	case endUnsent:
		return t.failUnsent(ctx, g, f)
	case endInWindow:
		resp, err := g.release(ctx, f.recordedText())
		return t.afterRelease(f, Unknown, &resp, err)
	}
	resp, err := g.abandon(ctx, &kvoncev1.Abandon{Reason: failureText(f.err)})
	return t.afterRelease(f, Unknown, &resp, err)
}

// excuses reports whether a failure is attributed to an outage instead of the message.
func (t *task) excuses(g *Grant, err error) bool {
	if t.supervisor == nil {
		return consume.IsRetryLater(err)
	}
	return t.supervisor.Judge(err, g.failures) == consume.ExcuseFailure
}

func (f *attemptFailure) recordedText() string {
	if !f.counts() {
		return ""
	}
	return failureText(f.err)
}

// count updates the message's failure count.
func (t *task) count(g *Grant, f *attemptFailure) {
	if f.excused && !t.worker.inRun { // Handle has no memory of earlier deliveries.
		t.excused = int(min(g.attempt-1, math.MaxInt32))
	}
	t.failures = g.failures
	if f.counts() {
		t.failures++
		t.waits = 0
	}
}

// failUnsent ends a grant that had no external side effect. It rejects the message permanently if
// the handler's error is wrapped with GiveUp or the attempt limit is reached.
func (t *task) failUnsent(ctx context.Context, g *Grant, f *attemptFailure) disposition {
	if reason := t.rejection(g, f); reason != nil {
		resp, err := g.abandon(ctx, &kvoncev1.Abandon{NotSent: true, GiveUp: true, Reason: failureText(reason)})
		if resp.result().GetStatus() == kvoncev1.InboxResult_DEAD {
			f.err = reason
		}
		if !hasCodeOf(err, ErrInboxFull) {
			return t.afterRelease(f, NotApplied, &resp, err)
		}
		f.err = fmt.Errorf("%w; cannot store a dead letter: %w", f.err, err)
	}
	resp, err := g.abandon(ctx, &kvoncev1.Abandon{NotSent: true, Reason: f.recordedText()})
	return t.afterRelease(f, NotApplied, &resp, err)
}

// rejection returns the reason to reject the message permanently, or nil to retry it.
func (t *task) rejection(g *Grant, f *attemptFailure) error {
	switch limit := t.worker.attemptLimit(); {
	case consume.HandlerGaveUp(f.err):
		return f.err
	case f.counts() && limit > 0 && t.failures >= limit && !g.maybeSent:
		return fmt.Errorf("%w (limit %d): %w", ErrAttemptsExhausted, limit, f.err)
	}
	return nil
}

// afterRelease returns the disposition for the cluster's response to Abandon or Release.
func (t *task) afterRelease(f *attemptFailure, o Outcome, resp *inboxResponse, err error) disposition {
	if resp.completed() {
		return t.dispose(resp.receipt(), nil)
	}
	failed := handlerFailed(o, f.err, err)
	if s := resp.result().GetStatus(); s == kvoncev1.InboxResult_DEAD || s == kvoncev1.InboxResult_UNCERTAIN {
		failed.Code = statusCode(s)
		if s == kvoncev1.InboxResult_UNCERTAIN {
			failed.Outcome = Unknown
		}
		return t.dispose(Receipt{}, failed)
	}
	return t.retryAfterFailure(f, failed)
}

// retryAfterFailure returns the disposition for a message that gets another attempt. It reports err,
// unless the commit failed and the handler had no lease of its own.
func (t *task) retryAfterFailure(f *attemptFailure, err error) disposition {
	d := disposition{action: f.action, err: err, rerun: f.lostRace}
	if f.inCommit && !t.worker.mode.showsLease() {
		d.err = f.err // Keep the error code that Consumer.Process would return.
	}
	switch {
	case f.lostRace:
		d.delay = raceBackoff.Delay(t.races)
		t.races++
		if t.races == racesBeforeWarning {
			t.worker.warnOfLostRaces()
		}
	case f.counts():
		d.delay = t.worker.backoff.Delay(int(t.failures) - 1)
	case f.excused:
		d.delay = t.worker.backoff.Delay(t.excused)
		t.excused++
	default:
		d.delay = t.waitDelay(err)
	}
	return d
}

// handlerFailed combines a handler's error with the error from releasing its grant, if any.
func handlerFailed(o Outcome, cause, releaseErr error) *Error {
	if releaseErr != nil {
		cause = fmt.Errorf("%w; %w", cause, releaseErr)
	}
	return &Error{Op: "handle", Code: CodeHandlerFailed, Outcome: o, Cause: cause}
}
