package sqlinbox

import (
	"context"
	"fmt"
	"time"
)

const (
	// slowAfter is how long a call may take without a warning.
	slowAfter   = 30 * time.Second
	slowWarning = "a call of the SQL inbox is slow; it may be waiting for a connection, a lock or a standby"
)

// warnIfSlow logs a warning unless the returned function is called in time. The attempts of Run and
// Replay do not need it, because the consumer loop watches them.
func (x *Inbox) warnIfSlow(call string, args ...any) (finished func()) {
	return whenSlow(func() {
		x.logger.With("consumer", x.consumer, "call", call, "elapsed", slowAfter).Warn(slowWarning, args...)
	})
}

// whenSlow calls warn unless the returned function is called in time.
func whenSlow(warn func()) (finished func()) {
	timer := time.AfterFunc(slowAfter, warn)
	return func() { timer.Stop() }
}

// callHandler applies the timeout to the handler alone. A commit that is cancelled has an unknown
// outcome, and would discard finished work.
func (x *Inbox) callHandler(ctx context.Context, h func(context.Context) ([]byte, error)) ([]byte, error) {
	if x.handlerTimeout == 0 {
		return h(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, x.handlerTimeout)
	defer cancel()
	result, err := h(limited)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = timeoutError{fmt.Errorf("the handler exceeded its timeout of %v: %w", x.handlerTimeout, err)}
	}
	return result, err
}

// timeoutError matches context.DeadlineExceeded, even if the driver reported only a lost connection.
// It wraps a single error, so that a mark such as consume.RetryLater still applies.
type timeoutError struct{ error }

func (e timeoutError) Unwrap() error        { return e.error }
func (e timeoutError) Is(target error) bool { return target == context.DeadlineExceeded }
