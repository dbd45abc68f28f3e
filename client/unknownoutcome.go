package client

import (
	"context"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/grace"
)

// UnknownError reports a write whose outcome is unknown, usually because its context was done while
// the write was in flight. Do not repeat the write: call Wait or Cancel. The client keeps retrying
// in the background with the same sequence number until the outcome is known or can no longer be
// determined. Until then, the write occupies a slot in the request window.
type UnknownError struct {
	err   *Error
	write engine.Write
}

// publicError converts the driver's error for a pending write. Any other error stays as it is.
func publicError(err error) error {
	if pending, ok := err.(*engine.PendingError); ok {
		return &UnknownError{err: pending.Err, write: pending.Write}
	}
	return err
}

// Error returns the text of the underlying [*Error].
func (e *UnknownError) Error() string { return e.err.Error() }

// Unwrap returns the underlying [*Error], which wraps the context's cause.
func (e *UnknownError) Unwrap() error { return e.err }

// Done returns a channel that is closed when Wait would return without blocking.
func (e *UnknownError) Done() <-chan struct{} { return e.write.Done() }

// Wait blocks until the write is resolved and returns its result. An error with outcome [Applied]
// means that the write took effect but its response was not retained (see [MaxKeptAnswers]). If ctx
// is done first, Wait returns another *UnknownError for the same write.
func (e *UnknownError) Wait(ctx context.Context) (Result, error) {
	select {
	case <-e.write.Done():
		return e.write.Result()
	default:
	}
	select {
	case <-e.write.Done():
		return e.write.Result()
	case <-ctx.Done():
		err := *e.err
		err.Cause = grace.ContextError(ctx)
		return Result{}, &UnknownError{err: &err, write: e.write}
	}
}

// Cancel makes the outcome final. If the write has already run, Cancel returns its result.
// Otherwise it returns [ErrCancelled] with outcome [NotApplied], and the write will never run. If
// ctx is done first, it returns another *UnknownError and cancellation continues in the background.
func (e *UnknownError) Cancel(ctx context.Context) (Result, error) {
	e.write.Cancel()
	return e.Wait(ctx)
}
