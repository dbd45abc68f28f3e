package node

import (
	"errors"
	"strings"
	"syscall"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/archive"
)

// Exit codes of a node process.
const (
	ExitOther        = 1  // any other error
	ExitUsage        = 2  // invalid flags
	ExitDoNotRestart = 10 // an operator must intervene first
	ExitRestart      = 11 // a restart may help
)

// FatalError is an error with an exit code. Only the main function exits the process; all other
// code returns the error.
type FatalError struct {
	// ExitCode is one of the Exit constants.
	ExitCode int
	Err      error
}

func (e *FatalError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *FatalError) Unwrap() error { return e.Err }

// restartAfterDiskError gives ExitRestart to an error from a full or failing disk, so that the exit
// code is the same at startup as in a running node. It also compares the text, because Raft's
// stores do not wrap the errors of the operating system.
func restartAfterDiskError(err error) error {
	for _, cause := range []error{archive.ErrFailed, syscall.ENOSPC, syscall.EDQUOT, syscall.EIO} {
		if ExitCode(err) == ExitOther && (errors.Is(err, cause) || strings.Contains(err.Error(), cause.Error())) {
			return &FatalError{ExitRestart, err}
		}
	}
	return err
}

// ExitCode returns the process exit code for an error returned by Run.
func ExitCode(err error) int {
	var fatal *FatalError
	var unrecoverable *replica.UnrecoverableError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &unrecoverable):
		return ExitDoNotRestart
	case errors.As(err, &fatal):
		return fatal.ExitCode
	}
	return ExitOther
}
