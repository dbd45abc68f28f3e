package sqlinbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/label"
)

// failures is a row of the failures table. It is written outside the message's transaction, so that
// it survives a rollback or a crash. It never decides whether a message was applied.
type failures struct {
	count     int
	history   consume.History
	running   []byte // the tracked attempt that has not ended, if any
	alone     bool   // whether that attempt runs alone
	lastError []byte
}

var (
	errUnclaimed           = errors.New("the claim is rolled back")
	errOtherAttemptRunning = errors.New("another attempt has not recorded its end")
)

// housekeepWithGrace lets the task record the end of an attempt during a shutdown.
func (t *task) housekeepWithGrace(ctx context.Context, f func(session) error) error {
	ctx, cancel := grace.Extend(ctx)
	defer cancel()
	return t.housekeep(ctx, f)
}

// checkUndecided returns nil if the message could be applied now. It waits for the transaction of a
// concurrent attempt.
func (t *task) checkUndecided(ctx context.Context) error {
	err := t.housekeepWithGrace(ctx, func(s session) error {
		if err := s.claim(t.newRecord(&t.message)); err != nil {
			return err
		}
		return errUnclaimed
	})
	if errors.Is(err, errUnclaimed) {
		return nil
	}
	return err
}

// updateFailures changes the message's row in the failures table.
func (t *task) updateFailures(ctx context.Context, change func(*failures)) error {
	if t.attemptID == nil {
		t.attemptID = newToken()
	}
	var f failures
	err := t.housekeepWithGrace(ctx, func(s session) error {
		id := t.rowID(t.message.Key)
		args := []any{id, []byte(t.consumer), []byte(t.message.Key), t.retention.Milliseconds()}
		err := s.upsert("lock_failures", args, &f.count, &f.history.Lost, &f.history.Crashes, &f.running, &f.alone, &f.lastError)
		if err != nil {
			return err
		}
		change(&f)
		_, err = s.exec("save_failures", f.count, f.history.Lost, f.history.Crashes, f.running, f.alone, f.lastError, id)
		return err
	})
	if err == nil {
		t.countedFailures = uint64(f.count)
	}
	t.recordedAsRunning = bytes.Equal(f.running, t.attemptID) || (t.recordedAsRunning && err != nil)
	return err
}

// track records an attempt before it starts, unless the loop rejects it. Another task's attempt is
// also recorded as running just before and after its transaction, so it counts as lost only if it
// is found twice.
func (t *task) track(ctx context.Context) (rejection, err error) {
	if err := t.checkUndecided(ctx); err != nil {
		return nil, err
	}
	if t.recordedAsRunning {
		if err := t.updateFailures(ctx, t.endAttempt); err != nil {
			return nil, err
		}
	}
	t.attemptID, t.runsAlone = newToken(), t.supervisor.Alone()
	err = t.updateFailures(ctx, func(f *failures) {
		if len(f.running) > 0 {
			if !bytes.Equal(f.running, t.otherAttemptID) {
				t.otherAttemptID, rejection = f.running, errOtherAttemptRunning
				return
			}
			f.history.Lost++
			if f.alone {
				f.history.Crashes++
			}
		}
		f.running, f.alone = nil, false
		if rejection = t.supervisor.Admit(f.history); rejection == nil {
			f.running, f.alone = t.attemptID, t.runsAlone
		}
	})
	return rejection, err
}

// endAttempt withdraws the loss if the attempt was so slow that another task has counted it.
func (t *task) endAttempt(f *failures) {
	if bytes.Equal(f.running, t.attemptID) {
		f.running, f.alone = nil, false
	} else if t.recordedAsRunning && f.history.Lost > 0 {
		f.history.Lost--
		if t.runsAlone && f.history.Crashes > 0 {
			f.history.Crashes--
		}
	}
}

// fail handles an error of the handler or of its changes.
func (t *task) fail(ctx context.Context, err error) consume.Attempt {
	// The handler may have committed the row, or another copy may have succeeded since the
	// rollback.
	if checkErr := t.checkUndecided(ctx); checkErr != nil {
		return t.postpone(checkErr, func(ctx context.Context) consume.Attempt { return t.fail(ctx, err) })
	}
	cause := err
	if e := outermost(err); e.Code == consume.CodeHandlerFailed {
		cause = e.Cause
		if masked, ok := cause.(maskedError); ok {
			cause = masked.error
		}
	}
	t.waits = 0
	consequence := t.supervisor.Judge(cause, t.countedFailures)
	if consequence == consume.RejectMessage {
		return t.reject(ctx, cause)
	}
	return t.recordFailure(ctx, cause, consequence)
}

// postpone handles an error that interrupted the recording of a failure. If that means a wait, the
// task continues with step afterwards. Calling the handler again could cause the same error forever,
// as when MySQL keeps the locks of a cancelled statement.
func (t *task) postpone(err error, step func(context.Context) consume.Attempt) consume.Attempt {
	result := t.resultOf(err)
	if result.Action == consume.ActionWait {
		t.pendingStep = step
	}
	return result
}

// recordFailure stores a failure, and rejects the message if it counts and reaches the attempt
// limit.
func (t *task) recordFailure(ctx context.Context, cause error, consequence consume.Consequence) consume.Attempt {
	var count int
	err := t.updateFailures(ctx, func(f *failures) {
		t.endAttempt(f)
		if consequence == consume.CountFailure {
			f.count++
		}
		count, f.lastError = f.count, []byte(label.Text(cause.Error()))
	})
	switch {
	case consequence == consume.ExcuseFailure: // The row only informs an operator, so its error is ignored.
		t.uncountedFailures++
		count = t.uncountedFailures
	case err != nil && outermost(err).Outcome == consume.Unknown: // Repeating it could count the failure twice.
		return t.resultOf(err)
	case err != nil:
		return t.postpone(err, func(ctx context.Context) consume.Attempt { return t.recordFailure(ctx, cause, consequence) })
	case t.maxAttempts > 0 && count >= t.maxAttempts:
		return t.reject(ctx, fmt.Errorf("%w (limit %d): %w", consume.ErrAttemptsExhausted, t.maxAttempts, cause))
	}
	return consume.Attempt{Action: consume.ActionRetry, Err: handlerFailed(cause), Delay: t.retryDelay(count)}
}

// reject marks the message as dead, unless its row has been decided in the meantime. The mark is in
// the messages table, so that healthy traffic never reads the failures table.
func (t *task) reject(ctx context.Context, reason error) consume.Attempt {
	r := t.newRecord(&t.message)
	err := t.housekeepWithGrace(ctx, func(s session) error {
		if err := s.claim(r); err != nil {
			return err
		}
		if err := s.pinEntity(r.message); err != nil {
			return err
		}
		if _, err := s.exec("reject", []byte(label.Text(reason.Error())), r.id); err != nil {
			return err
		}
		_, err := s.exec("delete_failures", r.id)
		return err
	})
	if err == nil {
		t.recordedAsRunning = false
		err = &consume.Error{Op: op, Code: codeDead, Outcome: consume.NotApplied, Cause: mask(reason)}
	}
	return t.postpone(err, func(ctx context.Context) consume.Attempt { return t.reject(ctx, reason) })
}
