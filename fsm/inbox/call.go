package inbox

import (
	"errors"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Kind is the type of a call. In the log format, call kinds share one numbering with the kinds of
// other commands.
type Kind byte

// Call kinds.
const (
	// Process atomically runs a message's transaction and marks the message as completed.
	Process Kind = 64
	// Begin requests a grant: an exclusive lease on a message, with a fencing token.
	Begin Kind = 65
	// Extend renews the lease of a grant.
	Extend Kind = 66
	// Complete atomically runs the transaction of a granted message and marks it as completed.
	Complete Kind = 67
	// Abandon releases a grant.
	Abandon Kind = 68
	// Resolve records an operator's verdict on an uncertain or stopped message.
	Resolve Kind = 69
	// SetConsumer sets or resets a consumer's retention periods.
	SetConsumer Kind = 70
	// Redrive returns a dead letter's payload for republishing under a new message key.
	Redrive Kind = 71
	// Discard deletes a dead letter.
	Discard Kind = 72
	// Attach adds the message's payload to a dead letter that has no payload.
	Attach Kind = 73
	// Release releases a grant whose worker may have caused an external side effect. The message is
	// treated as if its lease had expired.
	Release Kind = 74
	// Retry allows a message that a worker rejected to be processed again under the same key.
	Retry Kind = 75
	// Pause makes Process and Begin fail for one consumer.
	Pause Kind = 76
	// Resume ends the pause of one consumer, even if all others stay paused.
	Resume Kind = 77
	// PauseAll pauses every consumer in ScopeUser, including future ones.
	PauseAll Kind = 78
	// ResumeAll resumes every consumer, including those that were paused individually.
	ResumeAll Kind = 79
	// Stop makes Process, Begin and Extend wait for one message, so that an operator can resolve
	// it.
	Stop Kind = 80
	// Unstop ends the stop of a message.
	Unstop Kind = 81
	// RetryCorrected is like Retry, but admits a different fingerprint in place of the rejected
	// one.
	RetryCorrected Kind = 82
)

// Verdict is an operator's resolution of an uncertain message.
type Verdict byte

const (
	WasApplied    Verdict = 1 // the side effect occurred
	WasNotApplied Verdict = 2 // the side effect did not occur, so the message may be retried
	GivenUp       Verdict = 3 // the message is permanently rejected
)

// Call is an inbox command. Fields that its kind does not use must be zero.
type Call struct {
	Kind Kind
	Key
	// Fingerprint identifies the message's content. In a call that operates on a dead letter,
	// Fingerprint selects which dead letter.
	Fingerprint string
	// Fence is the fencing token that Begin returned.
	Fence uint64
	// Owner is a nonce for one attempt. Retrying Begin with the same Owner returns the same grant.
	Owner [16]byte
	// Lease is the lease duration in milliseconds, or 0 for the default.
	Lease uint64
	// External declares that the work has external side effects. IdempotencyWindow is the
	// downstream idempotency window in milliseconds. A window of 0 means that the downstream system
	// does not deduplicate, so no other worker may take over the message.
	External          bool
	IdempotencyWindow uint64
	// Entity and Sequence define the order of the messages for one entity.
	Entity   string
	Sequence uint64
	// Correlation is a correlation ID for logs.
	Correlation string
	// Result is stored with the message and returned for every duplicate.
	Result []byte
	// RecordFailed completes the message even if a comparison in its transaction fails.
	RecordFailed bool
	// NotSent applies to Abandon. It asserts that this attempt sent nothing to the downstream
	// system.
	NotSent bool
	// GiveUp applies to Abandon. It permanently rejects the message and creates a dead letter.
	GiveUp bool
	// Reason is the explanation stored in a dead letter or a stop. For Abandon and Release, a
	// non-empty reason also counts as a failure; see [Limits.TrackFailures].
	Reason string
	// Verdict is the operator's decision in a Resolve call.
	Verdict Verdict
	// Declared applies to SetConsumer. If it is true, the consumer's retention periods are set to
	// Periods. If it is false, they revert to the defaults.
	Declared bool
	Periods  RetentionPeriods
	// Payload is the prefix of the message body to store in a dead letter. PayloadBytes is the full
	// size of the body.
	Payload      []byte
	PayloadBytes uint64
	// NewMessage is the new message key of a Redrive. RedriveKey deduplicates the Redrive itself.
	NewMessage, RedriveKey string
	// Alone applies to Begin. It asserts that the worker runs no other message during the grant.
	Alone bool
	// NewFingerprint identifies the corrected content that RetryCorrected admits.
	NewFingerprint string
	// IfVersion makes an operator's call conditional on the version of its target; see
	// [MessageVersion] and [DeadLetter.Version].
	IfVersion string
	// SequenceUnset declares that the message's sequence of 0 may be an omission. If another message
	// of the entity was applied with sequence 0, the response is StaleMessage, but the message is not
	// recorded as stale. It can therefore run once it has a sequence.
	SequenceUnset bool
	// ElseBranch declares that the transaction applies the else branch of one whose comparisons have
	// failed. Its response, and that of each duplicate, reports failed comparisons.
	ElseBranch bool
}

// Bit flags that indicate which fields of an encoded call are present. Fields with default values
// are omitted, so adding a field later changes neither the encoding nor the fingerprint of existing
// calls.
const (
	hasFingerprint = 1 << iota
	hasFence
	hasOwner
	hasLease
	hasExternal
	hasIdempotencyWindow
	hasEntity
	hasSequence
	hasCorrelation
	hasResult
	hasRecordFailed
	hasNotSent
	hasGiveUp
	hasReason
	hasVerdict
	hasDeclared
	hasPayload
	hasPayloadBytes
	hasNewMessage
	hasRedriveKey
	hasAlone
	hasNewFingerprint
	hasIfVersion
	hasSequenceUnset
	hasElseBranch
)

const (
	hasMessage = hasFingerprint | hasEntity | hasSequence | hasCorrelation | hasPayload | hasPayloadBytes
	hasEffect  = hasResult | hasRecordFailed | hasIntent
	hasIntent  = hasSequenceUnset | hasElseBranch
)

// Valid reports whether k is a known call kind.
func (k Kind) Valid() bool { return k >= Process && k <= RetryCorrected }

func (k Kind) namesConsumer() bool { return k != PauseAll && k != ResumeAll }

func (k Kind) namesMessage() bool { return k != SetConsumer && !k.changesPause() }

func (k Kind) changesPause() bool { return k >= Pause && k <= ResumeAll }

// HasTxn reports whether calls of this kind carry a transaction.
func (k Kind) HasTxn() bool { return k == Process || k == Complete }

// allowedFields returns the flags of the fields that a call of kind k may set.
func (k Kind) allowedFields() uint64 {
	switch k {
	case Process:
		return hasMessage | hasEffect
	case Begin:
		return hasMessage | hasOwner | hasLease | hasExternal | hasIdempotencyWindow | hasAlone | hasSequenceUnset
	case Extend:
		return hasFence | hasLease
	case Complete:
		return hasFence | hasEffect
	case Abandon:
		return hasFence | hasNotSent | hasGiveUp | hasReason | hasPayload | hasPayloadBytes
	case Release:
		return hasFence | hasReason
	case Resolve:
		return hasVerdict | hasResult | hasReason | hasIfVersion
	case SetConsumer:
		return hasDeclared
	case Redrive:
		return hasFingerprint | hasNewMessage | hasRedriveKey | hasIfVersion
	case Discard, Retry:
		return hasFingerprint | hasIfVersion
	case RetryCorrected:
		return hasFingerprint | hasNewFingerprint | hasIfVersion
	case Stop:
		return hasReason | hasIfVersion
	case Unstop:
		return hasIfVersion
	case Attach:
		return hasFingerprint | hasPayload | hasPayloadBytes
	}
	return 0
}

func (c *Call) fields() (f uint64) {
	for i, set := range [...]bool{
		c.Fingerprint != "", c.Fence != 0, c.Owner != [16]byte{}, c.Lease != 0, c.External,
		c.IdempotencyWindow != 0, c.Entity != "",
		c.Sequence != 0, c.Correlation != "", len(c.Result) > 0, c.RecordFailed, c.NotSent, c.GiveUp, c.Reason != "",
		c.Verdict != 0, c.Declared, len(c.Payload) > 0, c.PayloadBytes != 0, c.NewMessage != "", c.RedriveKey != "",
		c.Alone, c.NewFingerprint != "", c.IfVersion != "", c.SequenceUnset, c.ElseBranch,
	} {
		if set {
			f |= 1 << i
		}
	}
	return f
}

// Append appends the canonical encoding of the call, without its transaction.
func (c *Call) Append(b []byte) []byte {
	f := c.fields()
	b = c.Key.append(append(b, byte(c.Kind)))
	b = canon.AppendUint(b, f)
	if f&hasOwner != 0 {
		b = append(b, c.Owner[:]...)
	}
	for _, n := range c.numbers() {
		if f&n.bit != 0 {
			b = canon.AppendUint(b, *n.value)
		}
	}
	for _, t := range c.texts() {
		if f&t.bit != 0 {
			b = canon.AppendBytes(b, *t.value)
		}
	}
	for _, t := range c.blobs() {
		if f&t.bit != 0 {
			b = canon.AppendBytes(b, *t.value)
		}
	}
	if f&hasVerdict != 0 {
		b = append(b, byte(c.Verdict))
	}
	if f&hasDeclared != 0 {
		b = c.Periods.append(b)
	}
	return b
}

type field[T any] struct {
	bit    uint64
	value  *T
	maxLen uint64
}

func (c *Call) numbers() [5]field[uint64] {
	return [...]field[uint64]{
		{hasFence, &c.Fence, 0}, {hasLease, &c.Lease, 0}, {hasIdempotencyWindow, &c.IdempotencyWindow, 0},
		{hasSequence, &c.Sequence, 0}, {hasPayloadBytes, &c.PayloadBytes, 0},
	}
}

func (c *Call) texts() [8]field[string] {
	return [...]field[string]{
		{hasFingerprint, &c.Fingerprint, MaxFingerprintBytes}, {hasEntity, &c.Entity, MaxMessageKeyBytes},
		{hasCorrelation, &c.Correlation, maxLabelBytes}, {hasReason, &c.Reason, maxLabelBytes},
		{hasNewMessage, &c.NewMessage, MaxMessageKeyBytes}, {hasRedriveKey, &c.RedriveKey, maxLabelBytes},
		{hasNewFingerprint, &c.NewFingerprint, MaxFingerprintBytes}, {hasIfVersion, &c.IfVersion, maxVersionBytes},
	}
}

// textNames holds the protocol's names for the fields that Call.texts returns.
var textNames = [...]string{"fingerprint", "entity", "correlation", "reason", "new_message_key", "redrive_key",
	"new_fingerprint", "if_version"}

func (c *Call) blobs() [2]field[[]byte] {
	return [...]field[[]byte]{{hasResult, &c.Result, maxBlobBytes}, {hasPayload, &c.Payload, maxBlobBytes}}
}

var errField = errors.New("call has an unexpected field or an explicitly encoded default")

// DecodeCall decodes a call, excluding its transaction. Byte slices in the result alias the input.
func DecodeCall(r *canon.Reader) (c Call) {
	c.Kind = Kind(r.Byte())
	c.Key = decodeKey(r)
	f := r.Uint()
	if f&^c.Kind.allowedFields() != 0 {
		r.Fail(errField)
	}
	if f&hasOwner != 0 {
		copy(c.Owner[:], r.Fixed(len(c.Owner)))
	}
	for _, n := range c.numbers() {
		if f&n.bit != 0 {
			*n.value = r.Uint()
		}
	}
	for _, t := range c.texts() {
		if f&t.bit != 0 {
			*t.value = string(r.Bytes(t.maxLen))
		}
	}
	for _, t := range c.blobs() {
		if f&t.bit != 0 {
			*t.value = r.Bytes(t.maxLen)
		}
	}
	if f&hasVerdict != 0 {
		c.Verdict = Verdict(r.Byte())
	}
	if f&hasDeclared != 0 {
		c.Periods = decodeRetentionPeriods(r)
	}
	c.External, c.RecordFailed, c.Alone = f&hasExternal != 0, f&hasRecordFailed != 0, f&hasAlone != 0
	c.NotSent, c.GiveUp, c.Declared = f&hasNotSent != 0, f&hasGiveUp != 0, f&hasDeclared != 0
	c.SequenceUnset, c.ElseBranch = f&hasSequenceUnset != 0, f&hasElseBranch != 0
	if c.fields() != f {
		r.Fail(errField)
	}
	return c
}

// Check validates the call independently of state and settings. It returns nil for a valid call.
func (c *Call) Check() *Problem {
	switch {
	case !c.Kind.Valid():
		return invalid("kind", 0)
	case (c.Kind.changesPause() || c.Kind == Stop) && c.Scope != ScopeUser, !c.Kind.namesConsumer() && c.Name != "":
		return invalid("consumer", 0)
	case (c.Kind.namesConsumer() && c.Name == "") || len(c.Name) > MaxConsumerBytes:
		return invalid("consumer", MaxConsumerBytes)
	case (c.Message != "") != c.Kind.namesMessage() || len(c.Message) > MaxMessageKeyBytes:
		return invalid("message_key", MaxMessageKeyBytes)
	case c.Kind == Begin && c.Owner == [16]byte{}:
		return invalid("owner", 0)
	case c.Kind.allowedFields()&hasFence != 0 && c.Fence == 0:
		return invalid("fence", 0)
	case c.Entity == "" && c.Sequence != 0:
		return invalid("entity", MaxMessageKeyBytes)
	case !c.External && c.IdempotencyWindow != 0, c.IdempotencyWindow > maxDuration:
		return invalid("span_ms", maxDuration)
	case c.Lease > maxDuration:
		return invalid("lease_ms", maxDuration)
	case uint64(len(c.Payload)) > c.PayloadBytes || (c.Kind == Attach && c.PayloadBytes == 0):
		return invalid("payload", 0)
	case c.Kind == Resolve && (c.Verdict < WasApplied || c.Verdict > GivenUp):
		return invalid("verdict", 0)
	case c.Kind == Resolve && c.Verdict != WasApplied && len(c.Result) > 0:
		return invalid("result", 0)
	case c.Kind == Redrive && (c.NewMessage == "" || c.NewMessage == c.Message):
		return invalid("new_message_key", 0)
	case c.Kind == Redrive && c.RedriveKey == "":
		return invalid("redrive_key", maxLabelBytes)
	case c.Kind == RetryCorrected && (c.NewFingerprint == "" || c.NewFingerprint == c.Fingerprint):
		return invalid("new_fingerprint", 0)
	}
	return c.checkLengths()
}

func (c *Call) checkLengths() *Problem {
	for i, t := range c.texts() {
		if uint64(len(*t.value)) > t.maxLen {
			return invalid(textNames[i], t.maxLen)
		}
	}
	return nil
}
