package consume

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// Store connects the loop to one consumer's records and handler. The loop owns concurrency,
// ordering, the waits between attempts, crash isolation, the breaker, dead letters and replay. A
// store makes single attempts, counts a message's failures, and chooses the delay before the next
// attempt. It gets only messages that pass [Message.Validate].
//
// Unstable: Store, [Task], [Attempt], [Supervisor] and the names that only they need may change in
// any release. Applications use them only to record keys in a database that kvonce does not support.
type Store struct {
	Consumer string
	Logger   *slog.Logger // the default is slog.Default()
	// ExplicitAttemptLimit reports that the user chose the attempt limit. The breaker is then off
	// by default, because it would let a message fail more often than that.
	ExplicitAttemptLimit bool
	// TracksAll reports that every attempt is tracked, regardless of [Supervisor.Tracked].
	TracksAll bool
	// Check, if not nil, is called once before the source is opened. An error ends the call, so
	// that a configuration error uses up no delivery.
	Check func(ctx context.Context) error
	// NewTask returns the task for one delivery.
	NewTask func(Message, Supervisor) Task
	// CanReplay reports whether the store would still recognize the message as a duplicate if it
	// had been applied as long ago as age. An error stops the replay. Only [Replay] needs it.
	//
	// age is the maximum duration for a rejected or conflicting message, however recent its dead
	// letter is. So if age exceeds the retention, look up the record, and return true if there is
	// one that cannot expire before the attempt.
	CanReplay func(ctx context.Context, m Message, age time.Duration) (bool, error)
}

func (s *Store) check(ctx context.Context) error {
	if s.Check == nil {
		return nil
	}
	return s.Check(ctx)
}

// Task makes the next attempt to process a message. It runs the handler at most once. ctx is
// cancelled when a shutdown stops waiting for handlers. A task must recover from a panic of the
// handler, and treat it as a failure.
type Task func(ctx context.Context) Attempt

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
	// counting a failure or a lost attempt. It then returns [ActionWait] if the error is
	// [ErrNotAlone], and rejects the message permanently for any other error.
	Admit(History) error
	// Judge decides what follows from an error of the handler, or of the handler's changes. It must
	// not be called if the store or a shutdown caused the error, or for a known duplicate.
	// counted is the number of the message's earlier failures that count towards the attempt limit,
	// including those of earlier deliveries, as far as the store knows it.
	Judge(err error, counted uint64) Consequence
}

// ErrNotAlone postpones a message until it can run with no other handler active.
var ErrNotAlone = errors.New("the message was in flight when a worker crashed, and must run alone")

// History counts the earlier tracked attempts of a message that never reported a result.
type History struct {
	// Lost counts all of them, and Crashes those that ran alone.
	Lost, Crashes uint64
}

// Consequence is what follows from a failure.
type Consequence uint8

// Consequences.
const (
	CountFailure  Consequence = iota // the failure counts towards the attempt limit
	ExcuseFailure                    // retry with backoff, without counting the failure
	RejectMessage                    // the handler gave up: reject the message permanently
)

// Action is what must happen to a message after an attempt.
type Action uint8

// Actions.
const (
	ActionAck        Action = iota + 1 // applied, duplicate or stale
	ActionDeadLetter                   // conflict, rejected, invalid or out of attempts
	ActionRetry                        // the attempt failed or lost a race, or another worker has the message
	ActionWait                         // cancelled, or the store cannot accept the message now
	ActionUncertain                    // needs an operator
	ActionStop                         // configuration error: the message must stay in its queue
)

// Attempt is the result of one attempt.
type Attempt struct {
	Action Action
	// Delay is the time to wait before the next attempt. The loop adds no backoff of its own.
	Delay time.Duration
	// Err is the reason for any action but ActionAck, and for a stale message. If the message's
	// record is the reason, Err is an [*Error] with the code CONFLICT, DEAD, UNCERTAIN or STALE.
	// [Replay] depends on that code. Wrap a handler's error in an [*Error] too, with the outcome
	// [NotApplied] if its changes were rolled back. Any other error has an unknown outcome.
	Err error
	// Applied reports that this attempt completed the message.
	Applied bool
	// Routine marks a retry that is not worth a warning, such as one after a lost race.
	Routine bool
}

// IsNotSent reports whether every branch of a handler's error is wrapped with [NotSent].
func IsNotSent(err error) bool { return allMarked(err, errNotSent) }

// IsRetryLater reports whether every branch of a handler's error is wrapped with [RetryLater], and
// none with [GiveUp].
func IsRetryLater(err error) bool { return allMarked(err, errRetryLater) && !givesUp(err) }

// IsGiveUp reports whether a handler has rejected its message with [GiveUp]. err is the handler's error,
// or that of the call that ran the handler, such as Process, Once or Handle. It is false if the call
// may have had an effect, or if the handler only returned the error of such a call for another message.
func IsGiveUp(err error) bool { return givesUp(err) || reportsGiveUp(err) }

// HandlerGaveUp reports whether any branch of a handler's own error is wrapped with [GiveUp]. Unlike
// [IsGiveUp], it is false for the error of Process, Once or Handle, which concerns another message if
// a handler returns it. It is for implementations of [Store].
func HandlerGaveUp(err error) bool { return givesUp(err) }

// HasOrderKey reports whether the supervised message has an order key. s may be nil.
func HasOrderKey(s Supervisor) bool {
	own, ok := s.(*supervisor)
	return ok && own.OrderKey != ""
}

// NewUnsetSequenceError returns the reason to dead-letter a message with sequence 0 whose entity is
// also at 0. It matches [ErrStale] and [ErrInvalid]. The store should not record the message, so that
// a replay can apply it.
func NewUnsetSequenceError() *Error {
	return &Error{Op: "handle", Code: "STALE", Outcome: NotApplied, Cause: ErrInvalid,
		Message: "another message of the entity also had sequence 0; set Message.Sequence, " +
			"and replay the dead letters before the corrected workers start"}
}
