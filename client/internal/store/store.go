// Package store defines what the consumer loop in package client needs from the place in which
// message keys are recorded. The loop owns concurrency, ordering, retries, crash isolation, the
// breaker, dead letters and replay. A store only makes single attempts.
//
// The type parameter M is always client.Message, which this package cannot import.
package store

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// Store connects the loop to one consumer's records and handler.
type Store[M any] struct {
	Consumer string
	Logger   *slog.Logger
	// ExplicitAttemptLimit reports that the user chose the attempt limit. The breaker is then off
	// by default, because it would let a message fail more often than that.
	ExplicitAttemptLimit bool
	// TracksAll reports that every attempt is tracked, regardless of [Supervisor.Tracked].
	TracksAll bool
	// NewTask returns the task for one delivery.
	NewTask func(M, Supervisor) Task
	// CanReplay reports whether the store would still recognize the message as a duplicate if it
	// had been applied as long ago as age. An error stops the replay.
	CanReplay func(ctx context.Context, m M, age time.Duration) (bool, error)
}

// Task makes the next attempt to process a message. It runs the handler at most once. ctx is
// cancelled when a shutdown stops waiting for handlers.
type Task func(ctx context.Context) Result

// Supervisor is the loop's part in the attempts of one task. Call it only during an attempt.
type Supervisor interface {
	// Interrupts returns contexts that are done on shutdown or when the broker takes the message
	// back. No handler may start after that, but a running handler continues.
	Interrupts() []context.Context
	// Tracked reports whether the attempt must survive a crash. Before the handler starts, the
	// store must then check the message's record, durably record the attempt, and call Admit.
	Tracked() bool
	// Alone reports that no other handler is active. The store records that with the attempt.
	Alone() bool
	// Admit returns nil if the handler may start. Otherwise the store must end the attempt without
	// counting a failure or a lost attempt. It then returns [Wait] if the error is [ErrNotAlone],
	// and rejects the message permanently for any other error.
	Admit(History) error
	// Judge decides what follows from an error of the handler, or of the handler's changes. It must
	// not be called if the store or a shutdown caused the error, or for a known duplicate.
	Judge(error) Verdict
}

// ErrNotAlone postpones a message until it can run with no other handler active.
var ErrNotAlone = errors.New("the message was in flight when a worker crashed, and must run alone")

// History counts the earlier tracked attempts of a message that never reported a result.
type History struct {
	// Lost counts all of them, and Crashes those that ran alone.
	Lost, Crashes uint64
}

// Verdict is the consequence of a failure.
type Verdict uint8

// Verdicts.
const (
	Count  Verdict = iota // the failure counts towards the attempt limit
	Excuse                // retry with backoff, without counting the failure
	Reject                // the handler gave up: reject the message permanently
)

// Action is what must happen to a message after an attempt.
type Action uint8

// Actions.
const (
	Ack        Action = iota + 1 // applied, duplicate or stale
	DeadLetter                   // conflict, rejected, invalid or out of attempts
	Retry                        // the attempt failed or lost a race, or another worker has the message
	Wait                         // cancelled, or the store cannot accept the message now
	Uncertain                    // needs an operator
	Stop                         // configuration error: the message must stay in its queue
)

// Result is the result of one attempt.
type Result struct {
	Action Action
	// Delay is the time to wait before the next attempt.
	Delay time.Duration
	// Err is the reason for any action but Ack, and for a stale message. If the message's record
	// is the reason, Err matches the client's error for that state, such as client.ErrConflict.
	Err error
	// Applied reports that this attempt completed the message.
	Applied bool
	// Routine marks a retry that is not worth a warning, such as one after a lost race.
	Routine bool
}
