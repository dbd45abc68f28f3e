package client

import (
	"time"

	"github.com/kvonce/kvonce/client/consume"
)

// This file makes the names of package consume available here, so that a program which uses the
// cluster needs one import. Their full documentation is there.

// Outcome is what is known about the effect of a call: [Applied], [NotApplied] or [Unknown].
// See [consume.Outcome].
type Outcome = consume.Outcome

// Code is a string that identifies why a call failed, such as NOT_A_NUMBER. See [consume.Code].
type Code = consume.Code

// Error describes a failed call. Its main fields are Op, Code, Outcome, Message, RetryAfter and Key
// (at which a transaction failed). See [consume.Error].
//
//	go doc github.com/kvonce/kvonce/client/consume.Error
type Error = consume.Error

// Meta is the metadata of a response. Its main fields are Revision, which is the store's revision
// after the call, and Replayed, which reports that a retry got a stored response.
// See [consume.Meta].
//
//	go doc github.com/kvonce/kvonce/client/consume.Meta
type Meta = consume.Meta

// KeyValue is a key with its value and metadata. Its fields are Key (a string), Value (a []byte),
// Version, CreateRevision, ModRevision and TTL. See [consume.KeyValue].
//
//	go doc github.com/kvonce/kvonce/client/consume.KeyValue
type KeyValue = consume.KeyValue

// OpResult is the result of one operation. Its main fields are Number (the value after an
// increment), Previous (the *[KeyValue] that [OpGet] read, or nil), KeyValues (the page that
// [OpRange] read), Key (which [OpPutNext] created), Deleted and Length. See [consume.OpResult].
//
//	go doc github.com/kvonce/kvonce/client/consume.OpResult
type OpResult = consume.OpResult

// Result is the general form of a write's result, which [UnknownError.Wait] returns. It embeds
// [Meta], and its field Ops has an [OpResult] for each operation. For example, the value after an
// increment is Ops[0].Number. See [consume.Result].
//
//	go doc github.com/kvonce/kvonce/client/consume.Result
type Result = consume.Result

// TxnResult is the result of [Txn.Commit]. It embeds [Meta]. Its field Succeeded reports whether
// all comparisons held, and Ops has an [OpResult] for each operation of the branch that ran.
// See [consume.Result].
//
//	go doc github.com/kvonce/kvonce/client/consume.Result
type TxnResult = consume.TxnResult

// Message is a message that a queue delivered. Its main fields are Key (the deduplication key),
// Body, Entity and Sequence (for ordering), and Delivery. See [consume.Message].
//
//	go doc github.com/kvonce/kvonce/client/consume.Message
type Message = consume.Message

// Headers maps the names of a message's headers or attributes to their values.
// See [consume.Headers].
type Headers = consume.Headers

// Delivery reports a message's result to its queue. Its methods are Ack, Retry and DeadLetter.
// See [consume.Delivery].
type Delivery = consume.Delivery

// Receipt describes a completed message. Its main fields are Duplicate, Result (what the handler
// returned) and Txn (the original [TxnResult]). See [consume.Receipt].
//
//	go doc github.com/kvonce/kvonce/client/consume.Receipt
type Receipt = consume.Receipt

// Decision describes one inbox call, for logs and metrics. Its main fields are Consumer, Key, Call,
// Status, Outcome and Elapsed. See [consume.Decision].
type Decision = consume.Decision

// RunOption is an option of [Consumer.Run] or [Consumer.Replay], such as [WithConcurrency].
// See [consume.RunOption].
type RunOption = consume.RunOption

// Source connects [Consumer.Run] to a broker. The packages under broker/ implement it.
// See [consume.Source].
type Source = consume.Source

// SourceConfig describes the [Consumer.Run] call that opens a [Source]. See [consume.SourceConfig].
type SourceConfig = consume.SourceConfig

// Envelope is a [Message] from a [Source], with its [Settler]. See [consume.Envelope].
type Envelope = consume.Envelope

// Settler settles one delivery with its broker. Its methods include Ack, Release and DeadLetter.
// See [consume.Settler].
type Settler = consume.Settler

// DeadLetterSource is a [Source] that supports [Consumer.Replay]. See [consume.DeadLetterSource].
type DeadLetterSource = consume.DeadLetterSource

// DeadLetterCopy describes a message in a dead-letter target. See [consume.DeadLetterCopy].
type DeadLetterCopy = consume.DeadLetterCopy

// ReplayReport counts what [Consumer.Replay] did with the dead letters. See [consume.ReplayReport].
type ReplayReport = consume.ReplayReport

// SkipReason is why [Consumer.Replay] left a dead letter intact, such as [SkipTooOld].
// See [consume.SkipReason].
type SkipReason = consume.SkipReason

// Monitor reports a [WorkerStatus] to metrics or health checks. Pass it to [WithMonitor].
// See [consume.Monitor].
type Monitor = consume.Monitor

// WorkerStatus is the state of a worker at one moment, as a [Monitor] reports it.
// See [consume.WorkerStatus].
type WorkerStatus = consume.WorkerStatus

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
