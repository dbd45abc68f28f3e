package consume

import (
	"cmp"
	"errors"
	"slices"

	"github.com/kvonce/kvonce/internal/wire/codes"
)

var (
	errNotSent    = errors.New("nothing was sent")
	errGiveUp     = errors.New("message is permanently rejected")
	errRetryLater = errors.New("retry later")
)

// markedError wraps a handler's error with errNotSent, errGiveUp or errRetryLater.
type markedError struct{ reason, mark error }

func (i *markedError) Error() string   { return i.reason.Error() }
func (i *markedError) Unwrap() []error { return []error{i.reason, i.mark} }

// NotSent wraps a non-nil error to declare that this attempt had no external side effect, so the
// message is safe to retry. Never use it after a timeout: the request may have arrived.
//
// An error that wraps several errors, such as the result of [errors.Join], counts as not sent only
// if every wrapped error does.
func NotSent(reason error) error { return &markedError{cmp.Or(reason, errNotSent), errNotSent} }

// GiveUp wraps a non-nil error to reject the message permanently. It is dead-lettered, unless
// it may have had an external side effect; then it becomes uncertain.
func GiveUp(reason error) error { return &markedError{cmp.Or(reason, errGiveUp), errGiveUp} }

// RetryLater wraps a handler's error to declare that the message is not at fault, for example
// because a database is down. The message is retried with backoff for as long as it takes, and the
// failure does not count towards the attempt limit. An adapter's Key and Prepare functions can also
// return it, for example while a schema registry is down. All later messages then wait too.
//
// RetryLater does not imply [NotSent]. With client.WithExternal, use RetryLater(NotSent(err)) if
// nothing was sent; otherwise the message becomes uncertain when its idempotency window closes.
func RetryLater(reason error) error {
	return &markedError{cmp.Or(reason, errRetryLater), errRetryLater}
}

// allMarked reports whether every branch of a handler's error tree has the mark. It ignores a mark
// inside an *Error, because that mark refers to another message.
func allMarked(reason, mark error) bool {
	switch x := reason.(type) {
	case *Error:
		return false
	case *markedError:
		return x.mark == mark || allMarked(x.reason, mark)
	case interface{ Unwrap() error }:
		return allMarked(x.Unwrap(), mark)
	case interface{ Unwrap() []error }:
		branches := x.Unwrap()
		return len(branches) > 0 && !slices.ContainsFunc(branches, func(err error) bool { return !allMarked(err, mark) })
	}
	return false
}

// givesUp is like allMarked, but looks for GiveUp, and a single matching branch is enough.
func givesUp(reason error) bool {
	switch x := reason.(type) {
	case *Error:
		return false
	case interface{ Unmask() error }: // A store hides the verdicts in a handler's error from errors.Is.
		return givesUp(x.Unmask())
	case interface{ Unwrap() error }:
		return givesUp(x.Unwrap())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(x.Unwrap(), givesUp)
	}
	return reason == errGiveUp
}

// reportsGiveUp reports whether err is the result of a call whose handler gave up, and had no effect.
func reportsGiveUp(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Outcome != NotApplied {
		return false
	}
	ranHandler := e.Code == CodeHandlerFailed || codes.Matches(string(e.Code), ErrDead)
	return ranHandler && givesUp(e.Cause)
}
