// Package grace lets finished work be recorded after its context is done.
package grace

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/wire/codes"
)

// Period is how long an attempt may take to record its result after its context is done.
const Period = 5 * time.Second

// Extend returns a context that is cancelled one Period after ctx is done. If ctx is
// already done, the grace period starts now.
func Extend(ctx context.Context) (context.Context, context.CancelFunc) { return ExtendBy(ctx, Period) }

// ExtendBy is like [Extend], with another period.
func ExtendBy(ctx context.Context, period time.Duration) (context.Context, context.CancelFunc) {
	extended, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(period):
			cancel(ContextError(ctx))
		case <-extended.Done():
		}
	})
	return extended, func() {
		stop()
		cancel(nil)
	}
}

// Shared extends a context once for all the attempts of a worker. A nil Shared shares nothing.
type Shared struct {
	once             sync.Once
	parent, extended context.Context
	cancel           context.CancelFunc
}

// Extend is like the function [Extend]. It shares the result for the first ctx that it gets, until that
// is done, because each later attempt needs a whole Period.
func (s *Shared) Extend(ctx context.Context) (context.Context, context.CancelFunc) {
	if s == nil || ctx.Err() != nil {
		return Extend(ctx)
	}
	s.once.Do(func() {
		s.parent = ctx
		s.extended, s.cancel = Extend(ctx)
	})
	if s.parent != ctx {
		return Extend(ctx)
	}
	return s.extended, func() {}
}

// Close must follow the last attempt.
func (s *Shared) Close() {
	if s.cancel != nil {
		s.cancel()
	}
}

// ContextError returns an error that matches both ctx.Err() and context.Cause(ctx). If the cause is the
// verdict on a message or a key, it has only the cause's text. In an errgroup, that verdict is another
// worker's, and the caller would acknowledge its own message for it, or take its own key for missing.
func ContextError(ctx context.Context) error {
	cause, err := context.Cause(ctx), ctx.Err()
	switch {
	case isVerdict(cause):
		return fmt.Errorf("%w: %v", err, cause)
	case errors.Is(cause, err):
		return cause
	}
	return fmt.Errorf("%w: %w", err, cause)
}

func isVerdict(err error) bool {
	names := []string{"ErrStale", "ErrConflict", "ErrDead", "ErrUncertain",
		"ErrNotFound", "ErrCompareFailed", "ErrLockHeld", "ErrBelowMin", "ErrVersionChanged"}
	return slices.ContainsFunc(names, func(name string) bool { return errors.Is(err, codes.Sentinel(name, "")) })
}
