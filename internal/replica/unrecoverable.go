package replica

import "fmt"

// UnrecoverableError stops a node that a restart cannot fix: its data is corrupt or from another
// cluster.
type UnrecoverableError struct{ Err error }

func (e *UnrecoverableError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *UnrecoverableError) Unwrap() error { return e.Err }

// Unrecoverable formats an UnrecoverableError.
func Unrecoverable(format string, args ...any) error {
	return &UnrecoverableError{fmt.Errorf(format, args...)}
}

// Replace tells an operator what to do about a member that has lost its data.
const Replace = "replace the node under a new id (kvnode --join with a new data directory, then kvclient member add)"

// CorruptionAdvice tells an operator what to do about corrupt data, which may still be the newest
// copy.
const CorruptionAdvice = "keep this data directory until the cluster is healthy, and " + Replace
