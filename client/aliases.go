package client

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/client/consume"
)

// This file makes the names of package consume available here, so that a program which uses the
// cluster needs one import. They are documented there.

// Results and errors. Package [consume] documents their fields and methods.
type (
	Outcome   = consume.Outcome
	Code      = consume.Code
	Error     = consume.Error
	Meta      = consume.Meta
	KeyValue  = consume.KeyValue
	OpResult  = consume.OpResult
	Result    = consume.Result
	TxnResult = consume.TxnResult
)

// Messages. Package [consume] documents their fields and methods.
type (
	Message  = consume.Message
	Headers  = consume.Headers
	Delivery = consume.Delivery
	Receipt  = consume.Receipt
	Decision = consume.Decision
)

// The consumer loop and its sources. Package [consume] documents their fields and methods.
type (
	RunOption        = consume.RunOption
	Source           = consume.Source
	SourceConfig     = consume.SourceConfig
	Envelope         = consume.Envelope
	Settler          = consume.Settler
	DeadLetterSource = consume.DeadLetterSource
	DeadLetterCopy   = consume.DeadLetterCopy
	ReplayReport     = consume.ReplayReport
	SkipReason       = consume.SkipReason
	Monitor          = consume.Monitor
	WorkerStatus     = consume.WorkerStatus
)

// Outcomes. See [consume.Outcome].
const (
	Applied    = consume.Applied
	NotApplied = consume.NotApplied
	Unknown    = consume.Unknown
)

// Codes that every store generates. See [consume.Code].
const (
	CodeNotFound      = consume.CodeNotFound
	CodeUnavailable   = consume.CodeUnavailable
	CodeNotSent       = consume.CodeNotSent
	CodeHandlerFailed = consume.CodeHandlerFailed
	CodeInvalidOption = consume.CodeInvalidOption
)

// Reasons for skipping a dead letter. See [consume.SkipReason].
const (
	SkipOtherConsumer = consume.SkipOtherConsumer
	SkipUnlabeled     = consume.SkipUnlabeled
	SkipTooOld        = consume.SkipTooOld
	SkipInvalid       = consume.SkipInvalid
	SkipRejected      = consume.SkipRejected
	SkipUncertain     = consume.SkipUncertain
	SkipStopped       = consume.SkipStopped
	SkipConflict      = consume.SkipConflict
	SkipStale         = consume.SkipStale
	SkipFailed        = consume.SkipFailed
	SkipInterrupted   = consume.SkipInterrupted
)

// Errors that every store returns, for use with [errors.Is]. Package [consume] documents them.
var (
	ErrInvalid           = consume.ErrInvalid
	ErrNotFound          = consume.ErrNotFound
	ErrNotAllowed        = consume.ErrNotAllowed
	ErrUnavailable       = consume.ErrUnavailable
	ErrAnswerGone        = consume.ErrAnswerGone
	ErrLockLost          = consume.ErrLockLost
	ErrConflict          = consume.ErrConflict
	ErrStale             = consume.ErrStale
	ErrUncertain         = consume.ErrUncertain
	ErrDead              = consume.ErrDead
	ErrPaused            = consume.ErrPaused
	ErrStopped           = consume.ErrStopped
	ErrAttemptsExhausted = consume.ErrAttemptsExhausted
	ErrResultTooLarge    = consume.ErrResultTooLarge
	ErrCrashesExhausted  = consume.ErrCrashesExhausted
)

// OutcomeOf returns the outcome of the call that returned err. See [consume.OutcomeOf].
func OutcomeOf(err error) Outcome { return consume.OutcomeOf(err) }

// NotSent declares that an attempt had no external side effect. See [consume.NotSent].
func NotSent(reason error) error { return consume.NotSent(reason) }

// GiveUp rejects a message permanently. See [consume.GiveUp].
func GiveUp(reason error) error { return consume.GiveUp(reason) }

// RetryLater declares that a failure is not the fault of the message. See [consume.RetryLater].
func RetryLater(reason error) error { return consume.RetryLater(reason) }

// WithConcurrency limits the number of handlers that run at once. See [consume.WithConcurrency].
func WithConcurrency(n int) RunOption { return consume.WithConcurrency(n) }

// WithMaxPending limits the number of unsettled messages. See [consume.WithMaxPending].
func WithMaxPending(n int) RunOption { return consume.WithMaxPending(n) }

// WithMaxPendingBytes limits the size of the unsettled messages. See [consume.WithMaxPendingBytes].
func WithMaxPendingBytes(n int) RunOption { return consume.WithMaxPendingBytes(n) }

// WithDrainTimeout limits the wait for handlers at shutdown. See [consume.WithDrainTimeout].
func WithDrainTimeout(d time.Duration) RunOption { return consume.WithDrainTimeout(d) }

// WithMaxCrashes sets how often a message may crash its worker. See [consume.WithMaxCrashes].
func WithMaxCrashes(n int) RunOption { return consume.WithMaxCrashes(n) }

// WithBreaker sets for how long an outage excuses failures. See [consume.WithBreaker].
func WithBreaker(maxOpen time.Duration) RunOption { return consume.WithBreaker(maxOpen) }

// WithMonitor makes the loop report its state to m. See [consume.Monitor].
func WithMonitor(m *Monitor) RunOption { return consume.WithMonitor(m) }

// WithUnlabeled includes unlabeled dead letters in a replay. See [consume.WithUnlabeled].
func WithUnlabeled() RunOption { return consume.WithUnlabeled() }

// RunStore runs the consumer loop on another store.
//
// Deprecated: Use [consume.Run].
func RunStore(ctx context.Context, s consume.Store, source Source, options ...RunOption) error {
	return consume.Run(ctx, s, source, options...)
}

// ReplayStore replays dead letters on another store.
//
// Deprecated: Use [consume.Replay].
func ReplayStore(
	ctx context.Context, s consume.Store, source DeadLetterSource, options ...RunOption,
) (ReplayReport, error) {
	return consume.Replay(ctx, s, source, options...)
}
