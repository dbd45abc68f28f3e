package replica

import "fmt"

// UnrecoverableError is a fatal error that a restart cannot fix, because the node's data is corrupt
// or belongs to another cluster.
type UnrecoverableError struct{ Err error }

func (e *UnrecoverableError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *UnrecoverableError) Unwrap() error { return e.Err }

// Unrecoverable returns an UnrecoverableError with a formatted message.
func Unrecoverable(format string, args ...any) error {
	return &UnrecoverableError{fmt.Errorf(format, args...)}
}

// Replace is the advice shown to an operator when a member has lost its data.
const Replace = "replace the node under a new id (kvnode --join with a new data directory, then kvclient member add)"

// MountOrReplace is the advice for a member whose data directory is empty, as a mount point is
// without its volume.
const MountOrReplace = "check that its volume is mounted and that --data-dir is correct, and start it again; " +
	"only if the data is lost, " + Replace

// CorruptionAdvice is the advice shown to an operator when a node's data is corrupt. The directory
// must be kept because it may still hold the newest copy of the data.
const CorruptionAdvice = "keep this data directory until the cluster is healthy, and " + Replace
