package main

import (
	"errors"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/supervise"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// notGranted converts an error from Consumer.Begin to an error that explains why the job did not
// run.
func (j *job) notGranted(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	if !ok {
		return err
	}
	e.Op = "once"
	switch {
	case errors.Is(e, client.ErrInProgress):
		e.Message = "the run is in progress elsewhere, or has crashed and its lease has not expired"
		return &exitError{error: e, code: exitUnavailable, silent: j.quiet}
	case errors.Is(e, client.ErrUncertain):
		e.Message = "an earlier attempt failed or was interrupted; " + j.resolveAdvice()
	case errors.Is(e, client.ErrConflict):
		e.Message = "a message consumer already uses this name and key; choose another JOB"
	case e.Code == client.Code(kvoncev1.Code_INVALID_COMMAND.String()):
		e.Message += "; check --lease"
	case e.Outcome == client.Unknown:
		e.Message = strings.TrimSuffix("the command was not started, but a lease may have been granted: "+e.Message, ": ")
	}
	return e
}

// unanswered returns the error for a run whose request for the lease timed out or was interrupted.
func (j *job) unanswered(cause error, released bool) error {
	e, ok := errors.AsType[*client.Error](cause)
	if !ok {
		return cause
	}
	e.Op = "once"
	if released {
		e.Code, e.Outcome = client.CodeUnavailable, client.NotApplied
		e.Message = "the cluster did not respond in time; the command was not started, and any lease has been released"
		return e
	}
	e.Message = "the command was not started, but a lease may have been granted; if the run becomes uncertain, use " +
		"`kvclient inbox resolve " + j.identity() + " --not-applied`"
	return e
}

// failed returns the error for an unsuccessful run. releaseErr is the reason that the lease was not
// released, or nil if it was released.
func (j *job) failed(result supervise.Result, releaseErr error) error {
	advice := "the next invocation retries it"
	switch {
	case errors.Is(releaseErr, client.ErrFenced):
		advice, releaseErr = "another machine or an operator has taken over the run", nil
	case !j.mayRetry(result), releaseErr != nil && !j.rerunnable:
		advice = "it will not be retried; " + j.resolveAdvice()
	case releaseErr != nil:
		advice = "it can be retried after the lease expires"
	}
	if releaseErr != nil {
		advice += "; the lease was not released"
	}
	e := &client.Error{Op: "once", Code: client.CodeHandlerFailed, Outcome: client.Unknown,
		Message: "the command " + result.Failure + "; " + advice, Cause: releaseErr}
	switch {
	case result.Expired:
		e.Code = client.CodeLeaseOver
		return e
	case result.NotStarted:
		e.Outcome = client.NotApplied
	}
	return &exitError{error: e, code: result.Code}
}

// notRecorded returns the error for a successful run whose completion the cluster did not confirm.
func (j *job) notRecorded(cause error) error {
	advice := "record it with `kvclient inbox resolve " + j.identity() + " --applied` when the lease has expired"
	switch {
	case errors.Is(cause, client.ErrFenced):
		advice = "another machine or an operator has taken over the run, so it may run twice"
	case j.rerunnable:
		advice = "to prevent a rerun, use `kvclient once " + j.identity() + " -- true` when the lease has expired"
	}
	return &client.Error{Op: "once", Code: "JOB_NOT_RECORDED", Outcome: client.Unknown, Cause: cause,
		Message: "the command succeeded, but that may not be recorded; " + advice}
}

func (j *job) resolveAdvice() string {
	return "check its effects, and use `kvclient inbox resolve " + j.identity() +
		"` with --not-applied to allow a rerun or --applied to mark it as done; that needs the operate permission"
}

// identity returns the JOB and KEY arguments, formatted for a command line that the operator can
// paste.
func (j *job) identity() string {
	return cli.ShellWord(j.name, "JOB") + " " + cli.ShellWord(j.key, "KEY")
}
