package client

import (
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/internal/sys/backoff"
	"github.com/kvonce/kvonce/internal/wire/codes"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Redelivery delays that Handle requests when the message must wait for a reason other than a
// handler failure.
const (
	retryAfter     = time.Second
	uncertainAfter = time.Minute
)

// pollBackoff is the backoff that Run uses while it waits for the cluster or another worker.
var pollBackoff = backoff.New(50*time.Millisecond, 5*time.Second)

// nextAction is what must happen to a message after an attempt.
type nextAction = consume.Action

const (
	actionAck        = consume.ActionAck
	actionDeadLetter = consume.ActionDeadLetter
	actionRetry      = consume.ActionRetry // the attempt failed, or another worker has the message
	actionWait       = consume.ActionWait  // the cluster, a quota, an operator or a shutdown is the cause
	actionUncertain  = consume.ActionUncertain
	actionStop       = consume.ActionStop
)

// disposition is the result of one attempt.
type disposition struct {
	action  nextAction
	delay   time.Duration // time to wait before the next attempt
	receipt Receipt
	err     error
	rerun   bool // the result is outdated, as after a lost race, so even Handle retries itself
}

// result converts d for the consumer loop.
func (d disposition) result() consume.Attempt {
	return consume.Attempt{Action: d.action, Delay: d.delay, Err: d.err,
		Applied: d.action == actionAck && d.err == nil && !d.receipt.Duplicate,
		Routine: d.rerun || hasCodeOf(d.err, ErrInProgress)}
}

// actionFor classifies the error of a call to the cluster. Never pass it a handler's error, because
// such an error may describe another message.
func actionFor(err error) nextAction {
	switch {
	case err == nil || hasCodeOf(err, ErrStale):
		return actionAck
	case hasCodeOf(err, ErrConflict, ErrDead):
		return actionDeadLetter
	case hasCodeOf(err, ErrUncertain):
		return actionUncertain
	case hasCodeOf(err, ErrInProgress, ErrFenced, ErrNotGivenUp), isTxnFailure(err):
		return actionRetry
	case awaitsUpgrade(err):
		return actionWait
	case hasCodeOf(err, ErrInvalid, ErrUnauthenticated, ErrNotAllowed, ErrClosed, ErrJournalFailed, ErrJournalOutdated):
		return actionStop
	}
	return actionWait
}

// awaitsUpgrade reports whether a call needs a higher feature level. Unlike the other errors that match
// ErrInvalid, that ends without a change to the consumer.
func awaitsUpgrade(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code == convert.Code(kvoncev1.Code_UNKNOWN_COMMAND)
}

// hasCodeOf is like errors.Is for several targets, but ignores the error's cause.
func hasCodeOf(err error, targets ...error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && slices.ContainsFunc(targets, e.Is)
}

// isTxnFailure reports whether the cluster rejected a handler's transaction or result. That
// includes a definite failure with an unknown code, so that the attempt limit applies to it.
func isTxnFailure(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Op == "begin" {
		return false
	}
	return (e.Outcome == NotApplied && codes.Of(string(e.Code)).Name == "") || e.Code == CodeNotFound ||
		e.Code == convert.Code(kvoncev1.Code_INVALID_ARGUMENT) || e.Code == convert.Code(kvoncev1.Code_INVALID_COMMAND) ||
		hasCodeOf(e, ErrCompareFailed, ErrNotANumber, ErrOverflow, ErrBelowMin, ErrLaterKeyExists, ErrKeyEmpty,
			ErrKeyTooLong, ErrValueTooLarge, ErrTxnTooLarge, ErrTooLarge, ErrResultTooLarge, ErrAnswerTooLarge)
}

// isObsolete reports whether a handler's transaction can never be committed, because it checks a
// lock that was lost. The handler must run again, but the message is not at fault.
func isObsolete(err error) bool { return hasCodeOf(err, ErrLockLost) }

// dispose returns the disposition for the result of a call to the cluster.
func (t *task) dispose(r Receipt, err error) disposition {
	if reason := t.asUnsetSequence(err); reason != nil {
		return disposition{action: actionDeadLetter, err: reason}
	}
	d := disposition{action: actionFor(err), receipt: r, err: err}
	switch d.action {
	case actionUncertain:
		d.delay = uncertainAfter
	case actionRetry, actionWait, actionStop:
		d.delay = t.waitDelay(err)
	}
	return d
}

// waitDelay returns the delay for a message that has to wait. Run polls, because the other worker
// usually finishes long before its lease expires. Handle does not let the broker poll, because each
// poll would use up one of its delivery attempts.
func (t *task) waitDelay(err error) time.Duration {
	if t.worker.inRun {
		return t.nextPoll(err)
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return max(e.RetryAfter, retryAfter)
	}
	return retryAfter
}

// nextPoll returns the delay after which Run tries again. It does not sleep past the end of a lease,
// whose worker may have crashed.
func (t *task) nextPoll(err error) time.Duration {
	delay := pollBackoff.Delay(t.waits)
	t.waits++
	if e, ok := errors.AsType[*Error](err); ok && e.Is(ErrInProgress) && e.RetryAfter > 0 {
		return min(delay, e.RetryAfter)
	}
	return delay
}
