package sqlinbox

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/store"
	"github.com/kvonce/kvonce/internal/backoff"
)

const (
	// gracePeriod is how long a transaction may continue after its context is done.
	gracePeriod = 5 * time.Second
	// maxStrikes is how many transient errors a message may have while other messages succeed,
	// before they count as its failures.
	maxStrikes = 10
	// quietWaits is how many waits in a row are normal under contention, and not worth a warning.
	quietWaits = 3
	// lostAfter is how long a live attempt gets to record its end, before it counts as lost.
	lostAfter = 500 * time.Millisecond
)

var waitBackoff = backoff.New(5*time.Millisecond, 5*time.Second)

// task is one delivery of a message, across its attempts. Between attempts it holds no connection.
type task struct {
	*worker
	message    client.Message
	supervisor store.Supervisor
	// name identifies the latest tracked attempt in the failures table. It is nil until the task
	// has written there. rival is the name of another task's attempt that was last found running.
	name, rival []byte
	// running reports that the failures table may show that attempt as running, and alone how it
	// ran.
	running, alone          bool
	waits, excused, strikes int
	lastHealth              int64 // the worker's health after the task's latest transient error
}

func (t *task) attempt(ctx context.Context) store.Result {
	if err := t.message.Validate(); codeOf(err) == client.CodeInvalidOption {
		return store.Result{Action: store.Stop, Err: err}
	} else if err != nil {
		return store.Result{Action: store.DeadLetter, Err: err}
	}
	start := time.Now()
	result := t.trackAndApply(ctx)
	if t.running { // If this fails, the next attempt tries again. Otherwise the attempt looks lost.
		_ = t.updateFailures(ctx, t.endAttempt)
	}
	if result.Action == store.Uncertain && t.message.Entity != "" {
		if err := t.housekeep(ctx, func(s session) error { return s.pinEntity(&t.message) }); err != nil {
			result = t.resultOf(err)
		}
	}
	if result.Applied {
		t.health.Add(1)
	}
	if result.Err != store.ErrNotAlone && result.Err != errRival {
		t.report(&t.message, !result.Applied, result.Err, start)
	}
	return result
}

func (t *task) trackAndApply(ctx context.Context) store.Result {
	if t.supervisor.Tracked() {
		switch rejection, err := t.track(ctx); {
		case err != nil:
			return t.resultOf(err)
		case rejection == errRival:
			return store.Result{Action: store.Wait, Err: errRival, Delay: lostAfter, Routine: true}
		case errors.Is(rejection, store.ErrNotAlone):
			return store.Result{Action: store.Wait, Err: store.ErrNotAlone}
		case rejection != nil:
			return t.reject(ctx, rejection)
		}
	}
	handled, err := t.apply(ctx)
	switch {
	case err == nil:
		return store.Result{Action: store.Ack, Applied: true}
	case !handled || ctx.Err() != nil || stops(err):
		return t.resultOf(err)
	case t.isTransient(err) && !errors.Is(err, context.DeadlineExceeded) && !t.strike():
		// Drivers close the connection when a deadline of the handler expires. That is a failure.
		return t.wait(err)
	}
	return t.fail(ctx, err)
}

// apply runs the message's transaction, and reports whether the handler was called.
func (t *task) apply(ctx context.Context) (handled bool, err error) {
	r := t.newRecord(&t.message)
	lasting, cancel := withGrace(ctx)
	defer cancel()
	err = t.transact(lasting, t.isolation, true, func(s session) error {
		s.prepared = t.prepared
		err := s.process(r, func() ([]byte, error) {
			for _, interrupt := range t.supervisor.Interrupts() { // The claim may have waited for long.
				if err := interrupt.Err(); err != nil {
					return nil, err
				}
			}
			handled = true
			return t.handle(ctx, s)
		})
		if err == nil && t.name != nil {
			_, err = s.exec("delete_failures", r.id)
		}
		return err
	})
	if err == nil {
		t.running = false
		return handled, r.stale
	}
	if e := outermost(err); !handled && e.Code == client.CodeHandlerFailed {
		e.Code = client.CodeNotSent
	}
	return handled, err
}

// handle calls the handler. A panic becomes an error, so that it affects only this message.
func (t *task) handle(ctx context.Context, s session) (result []byte, err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("handler panicked: %v", v)
			t.logger.Error("handler panicked", "consumer", t.consumer, "key", label(t.message.Key),
				"correlation", label(t.message.CorrelationID), "err", err, "stack", string(debug.Stack()))
		}
	}()
	return t.handler(ctx, s.tx, t.message)
}

// strike records a transient error, and reports whether the message is to blame. Under contention
// or in an outage, errors outnumber successes, so no message collects strikes. A replay must end
// even if no other message succeeds, so there every error is a strike.
func (t *task) strike() bool {
	othersSucceed := t.health.Load() > t.lastHealth
	t.lastHealth = t.health.Add(-1)
	if othersSucceed {
		t.waits = min(t.waits, quietWaits) // The database works, so there is no reason to back off further.
	} else if !t.replaying {
		return false
	}
	t.strikes++
	return t.strikes > maxStrikes
}

// resultOf returns the result for an error that is not a failure of the message.
func (t *task) resultOf(err error) store.Result {
	switch code := codeOf(err); {
	case errors.Is(err, errDuplicate):
		return store.Result{Action: store.Ack}
	case code == codeStale:
		return store.Result{Action: store.Ack, Err: err}
	case code == codeConflict || code == codeDead:
		return store.Result{Action: store.DeadLetter, Err: err}
	case code == codeUncertain:
		return store.Result{Action: store.Uncertain, Err: err}
	case stops(err):
		return store.Result{Action: store.Stop, Err: err}
	}
	return t.wait(err)
}

func stops(err error) bool {
	return codeOf(err) == client.CodeInvalidOption || codeOf(err) == codeNotAllowed
}

func (t *task) wait(err error) store.Result {
	t.waits++
	return store.Result{Action: store.Wait, Err: err, Delay: waitBackoff.Delay(t.waits - 1), Routine: t.waits <= quietWaits}
}

// withGrace returns a context that is cancelled one gracePeriod after ctx is done, so that a
// handler that succeeds during a shutdown can still commit.
func withGrace(ctx context.Context) (context.Context, context.CancelFunc) {
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(gracePeriod):
			cancel()
		case <-lasting.Done():
		}
	})
	return lasting, func() {
		stop()
		cancel()
	}
}
