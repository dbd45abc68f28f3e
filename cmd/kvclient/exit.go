package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/codes"
)

// Process exit codes. Their meanings are documented in codes.Exits.
const (
	exitOK          = 0
	exitOther       = 1
	exitUsage       = 2
	exitNotFound    = 3
	exitRejected    = 4
	exitUnavailable = 5
	exitUnknown     = 6
	exitLimit       = 7
	exitNotAllowed  = 8
	exitDegraded    = 9
	exitCorrupt     = 10
	exitInterrupted = 130
)

// exitHelp returns the help text that lists the exit codes.
func exitHelp() string {
	var b strings.Builder
	b.WriteString("\nExit codes:\n")
	for _, e := range codes.Exits {
		fmt.Fprintf(&b, "  %-3d  %s\n", e.Code, e.Meaning)
	}
	return b.String() + "'kvclient once' and 'kvclient lock' also pass on the exit code of the command that they run.\n"
}

// usageError reports invalid command-line arguments.
type usageError struct{ err error }

func (e *usageError) Error() string { return e.err.Error() }

func (e *usageError) Unwrap() error { return e.err }

func usagef(format string, args ...any) error { return &usageError{fmt.Errorf(format, args...)} }

// syntaxError is a usage error that is printed together with the command's usage line and examples.
type syntaxError struct {
	error
	command *command
}

func (e *syntaxError) Unwrap() error { return e.error }

// exitError is an error with an explicit exit code, such as the exit code of a child process.
type exitError struct {
	error
	code int
	// silent suppresses the error message.
	silent bool
}

func (e *exitError) Unwrap() error { return e.error }

// codeDegraded is the error code that the "status" command returns when the cluster is available
// but degraded, for example when a node is down.
const codeDegraded client.Code = "DEGRADED"

// failure returns an error raised by kvclient itself, in the same form as an error from the
// cluster.
func failure(op string, code client.Code, o client.Outcome, format string, args ...any) error {
	return &client.Error{Op: op, Code: code, Outcome: o, Message: fmt.Sprintf(format, args...)}
}

// exitCode returns the exit code for a command's error. If no exit code is assigned to the error
// code, the error's outcome determines the exit code.
func exitCode(err error) int {
	var usage *usageError
	var failed *client.Error
	var explicit *exitError
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &explicit):
		return explicit.code
	case errors.As(err, &usage):
		return exitUsage
	case !errors.As(err, &failed):
		return exitOther
	case failed.Outcome == client.Unknown:
		return exitUnknown
	}
	exit := codes.Of(string(failed.Code)).Exit
	if exit == 0 && failed.Outcome == client.NotApplied && failed.Cause != nil {
		return exitUnavailable // The request timed out, and either every attempt was refused or no attempt was sent.
	}
	return cmp.Or(exit, exitOther)
}

// errorCode returns the code with which an error is reported.
func errorCode(err error) client.Code {
	if failed, ok := errors.AsType[*client.Error](err); ok {
		return failed.Code
	}
	if _, ok := errors.AsType[*usageError](err); ok {
		return "USAGE"
	}
	return "ERROR"
}

// report writes err to standard error in the format selected by --output.
func (a *app) report(err error) {
	code, outcome := errorCode(err), client.NotApplied
	var failed *client.Error
	if errors.As(err, &failed) {
		outcome = failed.Outcome
	}
	if !a.jsonErrors {
		_, _ = fmt.Fprintf(a.stderr, "kvclient: %v\n", err)
		if failed != nil && failed.Key != "" {
			_, _ = fmt.Fprintf(a.stderr, "kvclient: the key is %s\n", quoted(failed.Key))
		}
		if e, ok := errors.AsType[*syntaxError](err); ok {
			_, _ = fmt.Fprintf(a.stderr, "\n%s\nFor details, see 'kvclient help %s'.\n", e.command.synopsis(), e.command.name)
		}
		return
	}
	f := fields{"code": code, "outcome": outcome.String(), "message": err.Error()}
	if failed != nil && failed.RetryAfter > 0 {
		f["retry_after_ms"] = failed.RetryAfter.Milliseconds()
	}
	if failed != nil && failed.Key != "" {
		f.bytes("key", []byte(failed.Key))
	}
	b, _ := json.Marshal(fields{"error": f}) // marshaling strings and a number cannot fail
	_, _ = fmt.Fprintf(a.stderr, "%s\n", b)
}
