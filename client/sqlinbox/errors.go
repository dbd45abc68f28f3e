package sqlinbox

import (
	"errors"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/client/consume"
)

const op = "sql inbox"

// These are the cluster's codes, so the errors match the sentinel errors of package client.
const (
	codeConflict        consume.Code = "CONFLICT"
	codeStale           consume.Code = "STALE"
	codeDead            consume.Code = "DEAD"
	codeUncertain       consume.Code = "UNCERTAIN"
	codeInvalidArgument consume.Code = "INVALID_ARGUMENT"
	codeResultTooLarge  consume.Code = "RESULT_TOO_LARGE"
)

func failure(code consume.Code, format string, args ...any) *consume.Error {
	return &consume.Error{Op: op, Code: code, Outcome: consume.NotApplied, Message: fmt.Sprintf(format, args...)}
}

func misconfigured(format string, args ...any) error {
	return failure(consume.CodeInvalidOption, format, args...)
}

func handlerFailed(cause error) *consume.Error {
	return &consume.Error{Op: op, Code: consume.CodeHandlerFailed, Outcome: consume.NotApplied, Cause: mask(cause)}
}

// verdicts tell a caller what to do with its message. In a handler's error, they describe another
// one.
var verdicts = []error{consume.ErrStale, consume.ErrConflict, consume.ErrDead, consume.ErrUncertain,
	consume.ErrAnswerGone, consume.ErrStopped, consume.ErrPaused}

// maskedError matches everything that a handler's error matches, except for the verdicts.
type maskedError struct{ error }

func (e maskedError) Is(target error) bool {
	return !slices.Contains(verdicts, target) && errors.Is(e.error, target)
}
func (e maskedError) As(target any) bool { return errors.As(e.error, target) }

// Unmask lets [consume.IsGiveUp] find its mark.
func (e maskedError) Unmask() error { return e.error }

func mask(err error) error {
	if slices.ContainsFunc(verdicts, func(verdict error) bool { return errors.Is(err, verdict) }) {
		return maskedError{err}
	}
	return err
}

// outermost returns the error that this package created. Those inside it are a handler's.
func outermost(err error) *consume.Error {
	if e, ok := errors.AsType[*consume.Error](err); ok {
		return e
	}
	return &consume.Error{}
}

func codeOf(err error) consume.Code { return outermost(err).Code }
