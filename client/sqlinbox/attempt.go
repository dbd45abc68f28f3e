package sqlinbox

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

// This file runs one attempt of a message, and tells the consumer loop what to do next. The hard
// part is an error: the message may be at fault, or the database. Only the former may count towards
// the attempt limit, or an outage would dead-letter healthy messages.
//
// Failures are counted in the failures table, outside the message's transaction. If the loop
// suspects that a message crashes its worker, it asks for a tracked attempt. That is recorded in
// the table before the handler starts, so that the next worker can see that it never ended. See
// failures.go.

const (
	// maxAttributedErrors is how many transient errors a message may have while other messages
	// succeed, before further ones count as its failures.
	maxAttributedErrors = 10
	// quietWaits is how many waits in a row are normal under contention, and not worth a warning.
	quietWaits = 3
	// lostAfter is how long another task's attempt gets to record its end, before it counts as
	// lost.
	lostAfter = 500 * time.Millisecond
)

var waitBackoff = backoff.New(5*time.Millisecond, 5*time.Second)

// task is one delivery of a message, across its attempts. Between attempts it holds no connection.
type task struct {
	*worker
	message    consume.Message
	supervisor consume.Supervisor

	// attemptID identifies the latest tracked attempt in the failures table. It is nil until the
	// task first tries to write there, so a message that succeeds at once has no row to delete.
	attemptID []byte
	// recordedAsRunning reports that the table may still show attemptID as running. The task must
	// clear that, or the attempt will look like a crash.
	recordedAsRunning bool
	// runsAlone reports that no other handler was active when that attempt started. Only then does
	// a crash point to this message.
	runsAlone bool
	// otherAttemptID identifies the attempt of another task that this one last found running.
	// Finding the same one again, after lostAfter, means that it is lost.
	otherAttemptID []byte

	// countedFailures is the table's count towards the attempt limit, as of the task's last write.
	countedFailures uint64
	// uncountedFailures is the number of failures that the loop has exempted from that limit, as in
	// an outage of a downstream system. It only sets their backoff.
	uncountedFailures int
	// waits is the number of waits for the database since the last failure. It sets their backoff.
	waits int
	// attributedErrors is the number of transient errors that point to this message.
	attributedErrors int
	// lastBalance is the worker's successBalance just after the task's latest transient error.
	lastBalance int64

	// pendingStep finishes recording a failure that the database could not store. If it is set, it
	// replaces the next attempt, so that the handler does not run again first.
	pendingStep func(context.Context) consume.Attempt
}

// attempt is the task's [consume.Task].
func (t *task) attempt(ctx context.Context) consume.Attempt {
	start := time.Now()
	result := t.trackAndApply(ctx)
	if t.recordedAsRunning {
		// If this fails, the next attempt repeats it. Without one, this attempt looks lost.
		_ = t.updateFailures(ctx, t.endAttempt)
	}
	if t.needsPinnedEntity(result) {
		err := t.housekeep(ctx, func(s session) error { return s.pinEntity(&t.message) })
		if err != nil {
			result = t.resultOf(err)
		}
	}
	return t.conclude(result, start)
}

// needsPinnedEntity reports whether the message may return after any retention. Its entity's latest
// sequence must then never expire, or the message could be applied after a newer one.
func (t *task) needsPinnedEntity(result consume.Attempt) bool {
	awaitsOperator := result.Action == consume.ActionUncertain && t.message.Entity != ""
	return awaitsOperator || isUnsetSequence(result.Err)
}

// conclude reports the result of an attempt to the application, and returns it.
func (t *task) conclude(result consume.Attempt, start time.Time) consume.Attempt {
	if result.Applied {
		t.successBalance.Add(1)
	}
	onlyPostponed := result.Err == consume.ErrNotAlone || result.Err == errOtherAttemptRunning
	if !onlyPostponed {
		t.report(&t.message, !result.Applied, result.Err, start)
	}
	return result
}

// trackAndApply records the attempt if the loop requires that, and then runs the handler.
func (t *task) trackAndApply(ctx context.Context) consume.Attempt {
	if step := t.pendingStep; step != nil {
		t.pendingStep = nil
		return step(ctx)
	}
	if t.supervisor.Tracked() {
		rejection, err := t.track(ctx)
		if err != nil {
			return t.resultOf(err)
		}
		if rejection != nil {
			return t.resultOfRejection(ctx, rejection)
		}
	}
	handled, err := t.apply(ctx)
	if err == nil {
		return consume.Attempt{Action: consume.ActionAck, Applied: true}
	}
	if !handled {
		return t.resultOf(err)
	}
	return t.resultAfterHandler(ctx, err)
}

// resultOfRejection returns the result of a tracked attempt whose handler may not start.
func (t *task) resultOfRejection(ctx context.Context, rejection error) consume.Attempt {
	switch {
	case rejection == errOtherAttemptRunning:
		return consume.Attempt{Action: consume.ActionWait, Err: rejection, Delay: lostAfter, Routine: true}
	case errors.Is(rejection, consume.ErrNotAlone):
		return consume.Attempt{Action: consume.ActionWait, Err: consume.ErrNotAlone}
	}
	return t.reject(ctx, rejection)
}

// resultAfterHandler decides whether an error of the handler or of its transaction is a failure of
// the message.
func (t *task) resultAfterHandler(ctx context.Context, err error) consume.Attempt {
	shuttingDown := ctx.Err() != nil
	if shuttingDown || isConfigurationError(err) {
		return t.resultOf(err)
	}
	// A distributed database may have lost only this message's node, so the success of other
	// messages proves nothing. But a replay must end even if that node stays down.
	if sqldb.IsNodeDown(err) && !t.replaying {
		return t.wait(err)
	}
	if t.mayPassOnRetry(err) {
		messageIsAtFault := t.recordTransientError()
		if !messageIsAtFault {
			return t.wait(err)
		}
	}
	return t.fail(ctx, err)
}

// apply runs the message's transaction, and reports whether the handler was called.
func (t *task) apply(ctx context.Context) (handled bool, err error) {
	r := t.newRecord(&t.message)
	r.canDeadLetter = true
	handled, err = t.applyMessage(ctx, messageTx{
		record:          r,
		handler:         t.handler,
		prepared:        t.prepared,
		interrupted:     t.interrupted,
		deletesFailures: t.attemptID != nil,
	})
	if err != nil {
		return handled, err
	}
	t.recordedAsRunning = false // The transaction has deleted the row.
	return handled, r.stale
}

// interrupted returns an error if the worker is stopping, or the broker has taken the message back.
func (t *task) interrupted() error {
	for _, interrupt := range t.supervisor.Interrupts() {
		if err := interrupt.Err(); err != nil {
			return err
		}
	}
	return nil
}

// recordTransientError notes an error such as a deadlock, and reports whether it counts as a
// failure of the message. An error points to the message only if the worker has had more successes
// than errors since the message's previous one, which is not so under contention or in an outage. A
// replay must end even if no other message succeeds, so there every error points to its message.
func (t *task) recordTransientError() (messageIsAtFault bool) {
	othersSucceed := t.successBalance.Load() > t.lastBalance
	t.lastBalance = t.successBalance.Add(-1)
	if !othersSucceed && !t.replaying {
		return false
	}
	if othersSucceed { // The database works, so there is no reason to back off further.
		t.waits = min(t.waits, quietWaits)
	}
	t.attributedErrors++
	return t.attributedErrors > maxAttributedErrors
}

// resultOf returns the result for an error that is not a failure of the message.
func (t *task) resultOf(err error) consume.Attempt {
	switch code := codeOf(err); {
	case errors.Is(err, errDuplicate):
		return consume.Attempt{Action: consume.ActionAck}
	case code == codeConflict || code == codeDead || isUnsetSequence(err):
		return consume.Attempt{Action: consume.ActionDeadLetter, Err: err}
	case code == codeStale:
		return consume.Attempt{Action: consume.ActionAck, Err: err}
	case code == codeUncertain:
		return consume.Attempt{Action: consume.ActionUncertain, Err: err}
	case isConfigurationError(err):
		return consume.Attempt{Action: consume.ActionStop, Err: err}
	}
	return t.wait(err)
}

// isConfigurationError reports whether err would affect every message until an operator fixes it.
func isConfigurationError(err error) bool {
	code := codeOf(err)
	return code == consume.CodeInvalidOption || code == sqldb.CodeNotAllowed
}

// wait asks for another attempt after a backoff, without counting a failure.
func (t *task) wait(err error) consume.Attempt {
	delay := waitBackoff.Delay(t.waits)
	t.waits++
	return consume.Attempt{Action: consume.ActionWait, Err: err, Delay: delay, Routine: t.waits <= quietWaits}
}
