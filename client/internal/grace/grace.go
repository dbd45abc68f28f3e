// Package grace lets finished work be recorded after its context is done.
package grace

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Period is how long an attempt may take to record its result after its context is done.
const Period = 5 * time.Second

// Extend returns a context that is cancelled one Period after ctx is done. If ctx is
// already done, the grace period starts now.
func Extend(ctx context.Context) (context.Context, context.CancelFunc) {
	extended, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(Period):
			cancel(ContextError(ctx))
		case <-extended.Done():
		}
	})
	return extended, func() {
		stop()
		cancel(nil)
	}
}

// ContextError returns an error that matches both ctx.Err() and context.Cause(ctx).
func ContextError(ctx context.Context) error {
	cause, err := context.Cause(ctx), ctx.Err()
	if errors.Is(cause, err) {
		return cause
	}
	return fmt.Errorf("%w: %w", err, cause)
}
