// Package supervise runs a command so that neither it nor its descendants outlive a renewable
// deadline or the calling process.
//
// A process cannot clean up after it receives SIGKILL, or enforce a deadline while it is suspended.
// [Start] therefore runs a second copy of the program, the supervisor, as the command's parent. The
// command stays in the caller's process group, so terminals, pipelines and job control work as
// usual.
package supervise

import "time"

// Argument is the first argument of a supervisor process. A program that uses [Start] must check
// for it at startup, and pass the remaining arguments to [Main].
const Argument = "__supervise"

// Exit codes for a command that did not exit normally, as in POSIX shells.
const (
	ExitCannotStart = 126
	ExitNotFound    = 127
	exitSignalBase  = 128
)

// Instant is a reading of a monotonic clock that all processes share, and that keeps running while
// the machine sleeps.
type Instant time.Duration

// Add returns the instant d after i.
func (i Instant) Add(d time.Duration) Instant { return i + Instant(d) }

// Config describes a command. The command inherits the caller's environment, working directory and
// open files.
type Config struct {
	Args []string
	// Env holds additional environment variables, in the form NAME=value.
	Env []string
	// Deadline is the time at which the command and its descendants receive SIGKILL.
	Deadline Instant
	// Grace is the time between SIGTERM and SIGKILL.
	Grace time.Duration
}

// Result describes how a command ended.
type Result struct {
	// Code is the exit code, or 128 plus the number of the signal that ended the command.
	Code int
	// Failure describes why the command did not succeed. It is empty after a success.
	Failure string
	// NotStarted reports that the command definitely did not run.
	NotStarted bool
	// Expired reports that the command was interrupted by the deadline, regardless of its exit
	// code.
	Expired bool
	// Background reports that a successful command left processes running.
	Background bool
	// Survivors lists the processes that SIGKILL did not terminate, such as processes that belong
	// to another user.
	Survivors []int
}

// NotStarted returns the result for a command that could not start because of err.
func NotStarted(code int, err error) Result {
	return Result{Code: code, Failure: "could not start: " + err.Error(), NotStarted: true}
}
