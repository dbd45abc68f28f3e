package sqlinbox

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

const (
	// maxAttributedErrors is how many transient errors a message may have while other messages succeed,
	// before they count as its failures.
	maxAttributedErrors = 10
	// quietWaits is how many waits in a row are normal under contention, and not worth a warning.
	quietWaits = 3
	// lostAfter is how long a live attempt gets to record its end, before it counts as lost.
	lostAfter = 500 * time.Millisecond
)

var waitBackoff = backoff.New(5*time.Millisecond, 5*time.Second)

// task is one delivery of a message, across its attempts. Between attempts it holds no connection.
type task struct {
	*worker
	message    consume.Message
	supervisor consume.Supervisor
	// name identifies the latest tracked attempt in the failures table. It is nil until the task
	// has written there. rival is the name of another task's attempt that was last found running.
	attemptID, otherAttemptID []byte
	// running reports that the failures table may show that attempt as running, and alone how it
	// ran.
	recordedAsRunning, runsAlone               bool
	waits, uncountedFailures, attributedErrors int
	countedFailures                            uint64 // the failures in the failures table, when the task last wrote there
	lastBalance                                int64  // the worker's health after the task's latest transient error
	// resume, if set, records a failure that the database could not take. It replaces the next attempt.
	pendingStep func(context.Context) consume.Attempt
}

func (t *task) attempt(ctx context.Context) consume.Attempt {
	start := time.Now()
	result := t.trackAndApply(ctx)
	if t.recordedAsRunning { // If this fails, the next attempt tries again. Otherwise the attempt looks lost.
		_ = t.updateFailures(ctx, t.endAttempt)
	}
	if (result.Action == consume.ActionUncertain && t.message.Entity != "") || isUnsetSequence(result.Err) {
		if err := t.housekeep(ctx, func(s session) error { return s.pinEntity(&t.message) }); err != nil {
			result = t.resultOf(err)
		}
	}
	return t.conclude(result, start)
}

// conclude reports the result of an attempt, and returns it.
func (t *task) conclude(result consume.Attempt, start time.Time) consume.Attempt {
	if result.Applied {
		t.successBalance.Add(1)
	}
	if result.Err != consume.ErrNotAlone && result.Err != errOtherAttemptRunning {
		t.report(&t.message, !result.Applied, result.Err, start)
	}
	return result
}

func (t *task) trackAndApply(ctx context.Context) consume.Attempt {
	if resume := t.pendingStep; resume != nil {
		t.pendingStep = nil
		return resume(ctx)
	}
	if t.supervisor.Tracked() {
		switch rejection, err := t.track(ctx); {
		case err != nil:
			return t.resultOf(err)
		case rejection == errOtherAttemptRunning:
			return consume.Attempt{Action: consume.ActionWait, Err: errOtherAttemptRunning, Delay: lostAfter, Routine: true}
		case errors.Is(rejection, consume.ErrNotAlone):
			return consume.Attempt{Action: consume.ActionWait, Err: consume.ErrNotAlone}
		case rejection != nil:
			return t.reject(ctx, rejection)
		}
	}
	handled, err := t.apply(ctx)
	switch {
	case err == nil:
		return consume.Attempt{Action: consume.ActionAck, Applied: true}
	case !handled || ctx.Err() != nil || isConfigurationError(err):
		return t.resultOf(err)
	case sqldb.IsNodeDown(err) && !t.replaying:
		return t.wait(err)
	case t.mayPassOnRetry(err) && !t.recordTransientError():
		return t.wait(err)
	}
	return t.fail(ctx, err)
}

// apply runs the message's transaction, and reports whether the handler was called.
func (t *task) apply(ctx context.Context) (handled bool, err error) {
	r := t.newRecord(&t.message)
	r.canDeadLetter = true
	handled, err = t.applyMessage(ctx, messageTx{record: r, handler: t.handler, prepared: t.prepared,
		interrupted: t.interrupted, deletesFailures: t.attemptID != nil})
	if err != nil {
		return handled, err
	}
	t.recordedAsRunning = false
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

// strike records a transient error, and reports whether the message is to blame. Under contention
// or in an outage, errors outnumber successes, so no message collects strikes. A replay must end
// even if no other message succeeds, so there every error is a strike.
func (t *task) recordTransientError() bool {
	othersSucceed := t.successBalance.Load() > t.lastBalance
	t.lastBalance = t.successBalance.Add(-1)
	if othersSucceed {
		t.waits = min(t.waits, quietWaits) // The database works, so there is no reason to back off further.
	} else if !t.replaying {
		return false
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

func isConfigurationError(err error) bool {
	return codeOf(err) == consume.CodeInvalidOption || codeOf(err) == sqldb.CodeNotAllowed
}

func (t *task) wait(err error) consume.Attempt {
	t.waits++
	return consume.Attempt{Action: consume.ActionWait, Err: err, Delay: waitBackoff.Delay(t.waits - 1), Routine: t.waits <= quietWaits}
}
