package adapter

import (
	"errors"

	"github.com/kvonce/kvonce/client/consume"
)

// OpenError returns the error for the named adapter's Open method: nil if cause is nil, and
// otherwise a [*consume.Error] that wraps cause. The result is a configuration error, unless
// [RequestError] marked cause as an outage.
func OpenError(name string, cause error) error {
	if cause == nil {
		return nil
	}
	code := consume.CodeInvalidOption
	if _, ok := errors.AsType[outageError](cause); ok {
		code = consume.CodeUnavailable
	}
	return &consume.Error{Op: name, Code: code, Outcome: consume.NotApplied, Cause: cause}
}

// RequestError marks the failure of a broker request as an outage, unless the failure is permanent,
// such as a missing queue or a missing permission.
func RequestError(err error, isPermanent func(error) bool) error {
	if err == nil || isPermanent(err) {
		return err
	}
	return outageError{err}
}

type outageError struct{ error }

func (e outageError) Unwrap() error { return e.error }
