package consume

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/wire/codes"
)

// Outcome is what is known about the effect of a call, across all of its attempts.
type Outcome uint8

const (
	Applied    Outcome = iota + 1 // the request took effect exactly once
	NotApplied                    // the request had no effect and never will
	Unknown                       // the request may have taken effect, or still may
)

// String returns "applied", "not_applied" or "unknown", as in the CLI and the HTTP API.
func (o Outcome) String() string {
	switch o {
	case Applied:
		return "applied"
	case NotApplied:
		return "not_applied"
	}
	return "unknown"
}

// Code identifies why a call failed. It is a constant of this package or of package client, or
// the name of a protocol code, such as NOT_A_NUMBER or CLIENTS_FULL.
type Code string

// Codes that the loop and every store generate.
const (
	CodeNotFound      Code = "NOT_FOUND"      // the key or record does not exist
	CodeUnavailable   Code = "UNAVAILABLE"    // the store or the broker was not reachable
	CodeNotSent       Code = "NOT_SENT"       // the context was done before sending
	CodeHandlerFailed Code = "HANDLER_FAILED" // the message handler failed; see Error.Cause
	CodeInvalidOption Code = "INVALID_OPTION" // a consumer option is invalid
)

// Errors for use with [errors.Is]. They identify the cause of a failure; use [OutcomeOf] to learn
// whether the call took effect. Package client has further errors, which only a cluster returns.
var (
	// ErrInvalid means that an argument is invalid.
	ErrInvalid = codes.Sentinel("ErrInvalid", "invalid request")
	// ErrNotFound means that the key or inbox record does not exist.
	ErrNotFound = codes.Sentinel("ErrNotFound", "key not found")
	// ErrNotAllowed means that the user lacks the permission named in the error message.
	ErrNotAllowed = codes.Sentinel("ErrNotAllowed", "permission denied")
	// ErrUnavailable means that the store did not accept the request in time.
	ErrUnavailable = codes.Sentinel("ErrUnavailable", "cluster unavailable")
	// ErrAnswerGone means that the outcome is known, but the response is no longer retained.
	ErrAnswerGone = codes.Sentinel("ErrAnswerGone", "response is no longer retained")
	// ErrLockLost means that the caller no longer holds a lock or its place in the lock's queue.
	ErrLockLost = codes.Sentinel("ErrLockLost", "lock lost")
	// ErrConflict means that the key is already recorded with a different fingerprint. The
	// conflicting message is dead-lettered.
	ErrConflict = codes.Sentinel("ErrConflict", "message key belongs to another message")
	// ErrStale means that a message with the same entity and an equal or higher sequence number was
	// already applied. The stale message will never be applied.
	ErrStale = codes.Sentinel("ErrStale", "message is stale")
	// ErrUncertain means that the message may have had an external side effect. It does not run
	// again until an operator resolves it.
	ErrUncertain = codes.Sentinel("ErrUncertain", "message is uncertain")
	// ErrDead means that the message was permanently rejected and dead-lettered.
	ErrDead = codes.Sentinel("ErrDead", "message was permanently rejected")
	// ErrPaused means that an operator has paused the consumer. The error also matches
	// client.ErrInboxFull, whose code the cluster reports for a pause.
	ErrPaused = errors.New("consumer is paused")
	// ErrStopped means that an operator holds the message with client.Inbox.Stop. The error also
	// matches client.ErrInProgress or, when a lease was not renewed, client.ErrNotExtended.
	ErrStopped = errors.New("message is stopped")
	// ErrAttemptsExhausted means that the message has just reached its attempt limit. The error
	// also matches ErrDead.
	ErrAttemptsExhausted = errors.New("attempts exhausted")
	// ErrResultTooLarge means that the result plus the transaction's response exceeds the limit.
	ErrResultTooLarge = codes.Sentinel("ErrResultTooLarge", "result is too large")
	// ErrCrashesExhausted means that a message has just reached the limit of [WithMaxCrashes].
	ErrCrashesExhausted = errors.New("the message crashed its worker")
)

// Error describes a failed call.
type Error struct {
	Op         string        // the operation, such as "put"
	Code       Code          // why the call failed
	Outcome    Outcome       // the effect of all attempts together; NotApplied for reads
	Message    string        // human-readable details; match on Code instead
	RetryAfter time.Duration // the delay that the cluster requested, or 0
	Limit      uint64        // the limit that was exceeded, if Code has one
	Quota      string        // with ErrInboxFull: the setting whose quota is exhausted, if the node reports it
	User       string        // with ErrNotAllowed: the user who was denied, if the node reports it
	Key        string        // the key at which a write failed, if the node reports it; not part of the text
	Meta       Meta          // the log entry that decided the failure, if any
	Cause      error         // the underlying error, such as the context's cause, or nil

	hold error // see NewHeldError
}

// NewHeldError returns a copy of e that also matches hold, which is [ErrPaused] or [ErrStopped].
// These conditions have no code of their own, because earlier clients would not know it. NewHeldError
// is for implementations of [Store].
func NewHeldError(e Error, hold error) *Error {
	e.hold = hold
	return &e
}

// Error returns the operation, code, message, cause and outcome as text.
func (e *Error) Error() string {
	if e.RetryAfter > 0 {
		return fmt.Sprintf("%s (outcome %v, try again in %v)", e.description(), e.Outcome, e.RetryAfter)
	}
	return fmt.Sprintf("%s (outcome %v)", e.description(), e.Outcome)
}

func (e *Error) description() string {
	var b strings.Builder
	if e.Op != "" {
		b.WriteString(e.Op + ": ")
	}
	b.WriteString(string(e.Code))
	if e.Message != "" {
		b.WriteString(": " + e.Message)
	}
	if e.Cause != nil {
		b.WriteString(": " + withoutOutcomes(e.Cause.Error(), e.Cause))
	}
	return b.String()
}

// withoutOutcomes removes the outcomes of nested errors from text, because only the outcome of the
// outermost error applies.
func withoutOutcomes(text string, err error) string {
	switch x := err.(type) {
	case *Error:
		return strings.Replace(text, x.Error(), x.description(), 1)
	case interface{ Unwrap() error }:
		return withoutOutcomes(text, x.Unwrap())
	case interface{ Unwrap() []error }:
		for _, branch := range x.Unwrap() {
			text = withoutOutcomes(text, branch)
		}
	}
	return text
}

// Is reports whether e matches a sentinel error such as [ErrNotFound].
func (e *Error) Is(target error) bool {
	if target == ErrAnswerGone && e.Outcome == Applied {
		return true // An applied request returns an error only if its response is lost.
	}
	if target == ErrPaused || target == ErrStopped {
		return target == e.hold
	}
	return codes.Matches(string(e.Code), target)
}

// Unwrap returns e.Cause.
func (e *Error) Unwrap() error { return e.Cause }

// OutcomeOf returns the outcome of the call that returned err. It returns [Applied] for nil and
// [Unknown] for an error that does not wrap an [*Error].
func OutcomeOf(err error) Outcome {
	if err == nil {
		return Applied
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Outcome
	}
	return Unknown
}

func invalidOption(op, message string) *Error {
	return &Error{Op: op, Code: CodeInvalidOption, Outcome: NotApplied, Message: message}
}
