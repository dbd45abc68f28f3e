package adapter

import (
	"errors"

	"github.com/kvonce/kvonce/client"
)

// OpenError returns the error for the named adapter's Open method: nil if cause is nil, and
// otherwise a [*client.Error] that wraps cause. The result is a configuration error, unless
// [RequestError] marked cause as an outage.
func OpenError(name string, cause error) error {
	if cause == nil {
		return nil
	}
	code := client.CodeInvalidOption
	if _, ok := errors.AsType[outageError](cause); ok {
		code = client.CodeUnavailable
	}
	return &client.Error{Op: name, Code: code, Outcome: client.NotApplied, Cause: cause}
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
