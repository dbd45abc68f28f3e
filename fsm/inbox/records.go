package inbox

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/downstream"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
)

// These limits are fixed by the log and snapshot formats. Settings may impose lower limits.
const (
	// MaxConsumerBytes is the maximum length of a consumer name.
	MaxConsumerBytes = inboxlimits.ConsumerBytes
	// MaxMessageKeyBytes is the maximum length of a message key or entity name.
	MaxMessageKeyBytes = inboxlimits.MessageKeyBytes
	// MaxFingerprintBytes is the maximum length of a fingerprint, enough for SHA-512.
	MaxFingerprintBytes = inboxlimits.FingerprintBytes
	// maxLabelBytes is the maximum length of a correlation ID, reason or redrive key.
	maxLabelBytes = inboxlimits.LabelBytes
	// maxBlobBytes is the maximum size of a result, stored response or payload.
	maxBlobBytes = 8 << 20
	// maxDuration is the maximum retention, lease or idempotency window in milliseconds (100
	// years).
	maxDuration = inboxlimits.DurationMs
	// MaxTime is the maximum timestamp in milliseconds. Adding a duration to it cannot overflow.
	MaxTime = 1 << 62
	// Overhead is the number of bytes added to each record for quota accounting.
	Overhead = 256
)

// These are the record kinds in snapshots and digests. The low values also identify expiry events,
// and break ties between events with the same deadline. KindResult and KindExternal are used only
// for expiry events.
const (
	KindRecord     = 4
	KindResult     = 5
	KindExternal   = 6
	KindEntity     = 7
	KindDeadLetter = 8
	KindConsumer   = 20
	KindFence      = 21
	KindPause      = 22
	// KindFinished is the kind of a completed or stale record that is written in queue order. The
	// digest hashes such a record as KindRecord.
	KindFinished = 23
	// KindBound and KindSegment describe an [Extent].
	KindBound   = 24
	KindSegment = 25
	KindStop    = 26
)

// Scope is a namespace that keeps application keys from colliding with node-generated keys.
type Scope byte

const (
	// ScopeUser holds the consumers that applications name.
	ScopeUser Scope = 0
	// ScopeHTTP holds HTTP requests with an Idempotency-Key. Clients cannot address it directly.
	ScopeHTTP Scope = 1
	numScopes Scope = 2
)

// ConsumerKey identifies a consumer.
type ConsumerKey struct {
	Scope Scope
	Name  string
}

// Owned reports whether a consumer in ScopeHTTP belongs to a single user. The name of such a
// consumer starts with the user name. For keys that all callers share, the user name is empty.
func (a ConsumerKey) Owned() bool { return a.Name != "" && a.Name[0] != 0 }

func (a ConsumerKey) less(b ConsumerKey) bool {
	return a.Scope < b.Scope || (a.Scope == b.Scope && a.Name < b.Name)
}

func (a ConsumerKey) append(b []byte) []byte {
	return canon.AppendBytes(append(b, byte(a.Scope)), a.Name)
}

func decodeConsumerKey(r *canon.Reader) ConsumerKey {
	k := ConsumerKey{Scope: Scope(r.Byte()), Name: string(r.Bytes(MaxConsumerBytes))}
	if k.Scope >= numScopes {
		r.Fail(errors.New("consumer has an unknown scope"))
	}
	return k
}

// Key identifies a message. Its parts are compared bytewise and are never concatenated.
type Key struct {
	ConsumerKey
	// Message is a business key or producer-assigned ID, never a broker's delivery ID.
	Message string
}

func (a *Key) less(b *Key) bool {
	if a.ConsumerKey != b.ConsumerKey {
		return a.ConsumerKey.less(b.ConsumerKey)
	}
	return a.Message < b.Message
}

// hash places a key in the table of records. Callers choose the keys, and could force collisions
// with a weak hash. SHA-256 needs no secret seed for that.
func (a Key) hash() uint64 {
	sum := sha256.Sum256(a.append(make([]byte, 0, 128)))
	return binary.BigEndian.Uint64(sum[:])
}

func (a Key) append(b []byte) []byte { return canon.AppendBytes(a.ConsumerKey.append(b), a.Message) }

func decodeKey(r *canon.Reader) Key {
	return Key{decodeConsumerKey(r), string(r.Bytes(MaxMessageKeyBytes))}
}

// Downstream returns the idempotency key to send to downstream systems. It depends only on the
// consumer and message key, so it is the same for every attempt and worker.
func (a Key) Downstream() string { return downstream.Key(byte(a.Scope), a.Name, a.Message) }

// State is the processing state of a message.
type State uint8

const (
	// InProgress means that a worker was granted the message. Its lease may have expired.
	InProgress State = 1
	// Completed means that the message took effect exactly once.
	Completed State = 2
	// Released means that the last grant was released, or that an operator readmitted the message.
	Released State = 3
	// Uncertain means that an external side effect may have occurred and a retry is unsafe.
	Uncertain State = 4
	// Stale means that the message was skipped because a later message for the same entity was
	// applied.
	Stale State = 5
	// Dead means that the message was permanently rejected. Either it did not run, or its effect
	// was undone manually.
	Dead      State = 6
	numStates State = 7
)

// terminal reports whether a message in this state will not run again.
func (s State) terminal() bool { return s == Completed || s == Stale || s == Dead }

// Record is the stored state of a message. It is immutable: the inbox replaces it on every change.
type Record struct {
	Key
	State State
	// External reports that a grant allowed external side effects, so such effects may have
	// occurred.
	External bool
	// MaybeSent reports that an earlier grant may have sent a downstream request.
	MaybeSent bool
	// Succeeded is false if the message was completed although a comparison failed.
	Succeeded bool
	// ResultGone reports that the Result and Response fields were discarded because the result
	// retention expired.
	ResultGone bool
	// Alone reports that the current grant was requested with [Call.Alone].
	Alone bool
	// AnyFingerprint reports that an operator imported the key, or resolved the message before it had
	// a record, so that the state applies to every fingerprint.
	AnyFingerprint bool
	// Fingerprint distinguishes this message from others with the same key.
	Fingerprint string
	// Fence is the fencing token of the last grant, or of the call that revoked that grant. It is 0
	// if the message was never granted.
	Fence uint64
	// Owner is the nonce of the worker that holds or held the last grant.
	Owner [16]byte
	// Lease is the cluster time in milliseconds at which the last lease expires. It is 0 for an
	// uncertain message whose lease has ended; see also [Limits.DropEndedLeases].
	Lease uint64
	// Attempts is the number of grants issued for the message.
	Attempts uint64
	// Failures counts the grants that were released with a failure reason since the Created time.
	Failures uint64
	// LostGrants counts the grants that expired without a release and were taken over. Crashes
	// counts those that were requested with [Call.Alone]. Both are 0 in completed and stale
	// records.
	LostGrants, Crashes uint64
	// LastError is the most recent failure reason. It is empty in completed and stale records.
	LastError string
	// IdempotencyWindow is the downstream idempotency window in milliseconds, measured from the
	// first downstream request. It is 0 if the downstream system does not deduplicate.
	IdempotencyWindow uint64
	// FirstTime is the cluster time of the first grant that may have sent a downstream request.
	FirstTime uint64
	// FirstWall is the wall time of the log entry that set FirstTime, in Unix milliseconds.
	FirstWall uint64
	// Created is the cluster time at which the key was first seen, or readmitted by [Retry].
	Created uint64
	// Since is the cluster time of the last state change.
	Since uint64
	// Entity and Sequence define the order of the messages for one entity. If Entity is empty, the
	// message is unordered.
	Entity   string
	Sequence uint64
	// Correlation is the caller's correlation ID, for logs.
	Correlation string
	// Result is the caller's result. Response is the encoded response to the transaction.
	Result, Response []byte
}

func (r *Record) size() uint64 {
	return Overhead + uint64(len(r.Name)+len(r.Message)+len(r.Fingerprint)+len(r.Entity)+len(r.Correlation)+
		len(r.Result)+len(r.Response)+len(r.LastError))
}

// EffectUnknown reports whether the message is unfinished and a previous attempt may have had an
// external side effect.
func (r *Record) EffectUnknown() bool {
	return r.State == Uncertain || (r.MaybeSent && !r.State.terminal())
}

// hasResult reports whether the record stores a result. Only completed records do.
func (r *Record) hasResult() bool { return len(r.Result)+len(r.Response) > 0 }

// Append appends the canonical encoding of the record.
func (r *Record) Append(b []byte) []byte { return r.AppendValue(r.Key.append(b)) }

// AppendValue appends the canonical encoding of the record without its key.
func (r *Record) AppendValue(b []byte) []byte {
	b = append(b, byte(r.State))
	b = canon.AppendBytes(b, r.Fingerprint)
	b = canon.AppendUint(b, r.Fence)
	b = append(b, r.Owner[:]...)
	for _, n := range r.numbers() {
		b = canon.AppendUint(b, *n)
	}
	for _, f := range r.flags() {
		b = canon.AppendBool(b, *f)
	}
	b = canon.AppendBytes(b, r.Entity)
	b = canon.AppendBytes(b, r.Correlation)
	b = canon.AppendBytes(b, r.Result)
	b = canon.AppendBytes(b, r.Response)
	// Each feature level's fields are omitted unless needed, to keep the encoding of lower levels.
	if r.Failures > 0 || r.hasLevel4Fields() {
		b = canon.AppendBytes(canon.AppendUint(b, r.Failures), r.LastError)
	}
	if r.hasLevel4Fields() {
		b = canon.AppendUint(canon.AppendUint(b, r.LostGrants), r.Crashes)
		b = canon.AppendBool(canon.AppendBool(b, r.Alone), r.AnyFingerprint)
	}
	return b
}

func (r *Record) hasLevel4Fields() bool {
	return r.LostGrants > 0 || r.Crashes > 0 || r.Alone || r.AnyFingerprint
}

func (r *Record) numbers() [8]*uint64 {
	return [...]*uint64{
		&r.Lease, &r.Attempts, &r.IdempotencyWindow, &r.FirstTime, &r.FirstWall, &r.Created, &r.Since, &r.Sequence,
	}
}

func (r *Record) flags() [4]*bool {
	return [...]*bool{&r.External, &r.MaybeSent, &r.Succeeded, &r.ResultGone}
}

func decodeRecord(in *canon.Reader) *Record { return decodeValue(decodeKey(in), in) }

func decodeValue(k Key, in *canon.Reader) *Record {
	r := &Record{Key: k, State: State(in.Byte())}
	r.Fingerprint = string(in.Bytes(MaxFingerprintBytes))
	r.Fence = in.Uint()
	copy(r.Owner[:], in.Fixed(len(r.Owner)))
	for _, n := range r.numbers() {
		*n = in.Uint()
	}
	for _, f := range r.flags() {
		*f = in.Bool()
	}
	r.Entity, r.Correlation = string(in.Bytes(MaxMessageKeyBytes)), string(in.Bytes(maxLabelBytes))
	r.Result, r.Response = clone(in.Bytes(maxBlobBytes)), clone(in.Bytes(maxBlobBytes))
	if in.Len() > 0 {
		r.Failures, r.LastError = in.Uint(), string(in.Bytes(maxLabelBytes))
		requireCanonical(in, r.Failures > 0 || in.Len() > 0)
	}
	if in.Len() > 0 {
		r.LostGrants, r.Crashes, r.Alone, r.AnyFingerprint = in.Uint(), in.Uint(), in.Bool(), in.Bool()
		requireCanonical(in, r.hasLevel4Fields())
	}
	if r.State < InProgress || r.State >= numStates {
		in.Fail(errors.New("inbox record has an unknown state"))
	}
	return r
}

// Entity records the last message applied for an entity.
type Entity struct {
	ConsumerKey
	Entity   string
	Sequence uint64
	// Message is the key of the last applied message. An imported entity may have none.
	Message string
	// Since is the cluster time at which that message was applied.
	Since uint64
}

type entityKey struct {
	ConsumerKey
	entity string
}

func (a entityKey) less(b entityKey) bool {
	if a.ConsumerKey != b.ConsumerKey {
		return a.ConsumerKey.less(b.ConsumerKey)
	}
	return a.entity < b.entity
}

// Append appends the canonical encoding of the entity to b.
func (e *Entity) Append(b []byte) []byte {
	b = canon.AppendBytes(e.ConsumerKey.append(b), e.Entity)
	b = canon.AppendUint(b, e.Sequence)
	b = canon.AppendBytes(b, e.Message)
	return canon.AppendUint(b, e.Since)
}

func decodeEntity(r *canon.Reader) *Entity {
	return &Entity{ConsumerKey: decodeConsumerKey(r), Entity: string(r.Bytes(MaxMessageKeyBytes)), Sequence: r.Uint(),
		Message: string(r.Bytes(MaxMessageKeyBytes)), Since: r.Uint()}
}

// Reason is the cause of a dead letter.
type Reason uint8

const (
	// ReasonConflict means that a different message already had the key.
	ReasonConflict Reason = 1
	// ReasonRejected means that a worker permanently rejected the message.
	ReasonRejected Reason = 2
	// ReasonResolved means that an operator permanently rejected an uncertain or stopped message.
	ReasonResolved Reason = 3
)

// DeadLetter is a rejected message kept for an operator. Its key and fingerprint identify it.
type DeadLetter struct {
	Key
	// Fingerprint identifies the rejected message. Original is the fingerprint of the message that
	// holds the key.
	Fingerprint, Original string
	Reason                Reason
	// Text is the explanation from the worker or operator.
	Text        string
	Correlation string
	// Count is the number of deliveries. First and Last are the cluster times of the first and last
	// delivery, in milliseconds. Count is 0 if an operator rejected the message before its first
	// delivery, which then supplies the fingerprint.
	Count, First, Last uint64
	// Payload is a prefix of the message body. PayloadBytes is the full size of the body, or 0 if
	// no payload was attached.
	Payload      []byte
	PayloadBytes uint64
	// Redriven and Redrive are set if the dead letter was redriven. Redriven is the new message
	// key, and Redrive is the key that deduplicates the redrive request.
	Redriven, Redrive string
	// RedrivenAt is the cluster time of the redrive.
	RedrivenAt uint64
	// Retried reports that [Retry] readmitted the message, and that the message has not finished
	// yet.
	Retried bool
	// NeverSent reports that an operator rejected a stopped message that cannot have had a side
	// effect, so that it is safe to retry.
	NeverSent bool
	// ReplacedBy is the fingerprint that [RetryCorrected] admitted in place of this message.
	ReplacedBy string
	// Serial is the log index of the latest rejection or retry, which distinguishes it from earlier
	// ones. It is 0 if that was below feature level 4.
	Serial uint64
	// Entity is the message's entity, which does not expire while the dead letter exists. It is empty
	// if the message has none, or if it is unknown; see [Inbox.PinEntities].
	Entity string
}

type letterKey struct {
	Key
	fingerprint string
}

func (a letterKey) less(b letterKey) bool {
	if a.Key != b.Key {
		return a.Key.less(&b.Key)
	}
	return a.fingerprint < b.fingerprint
}

func (d *DeadLetter) size() uint64 {
	return Overhead + uint64(len(d.Name)+len(d.Message)+len(d.Fingerprint)+len(d.Original)+len(d.Text)+len(d.Correlation)+
		len(d.Payload)+len(d.Redriven)+len(d.Redrive)+len(d.ReplacedBy)+len(d.Entity))
}

// Append appends the canonical encoding of the dead letter.
func (d *DeadLetter) Append(b []byte) []byte {
	b = canon.AppendBytes(canon.AppendBytes(d.Key.append(b), d.Fingerprint), d.Original)
	b = append(b, byte(d.Reason))
	b = canon.AppendBytes(canon.AppendBytes(b, d.Text), d.Correlation)
	for _, n := range [...]uint64{d.Count, d.First, d.Last, d.PayloadBytes, d.RedrivenAt} {
		b = canon.AppendUint(b, n)
	}
	b = canon.AppendBytes(b, d.Payload)
	b = canon.AppendBytes(canon.AppendBytes(b, d.Redriven), d.Redrive)
	// Each feature level's fields are omitted unless needed, to keep the encoding of lower levels.
	if d.Retried || d.hasLevel4Fields() || d.Entity != "" {
		b = canon.AppendBool(b, d.Retried)
	}
	if d.hasLevel4Fields() || d.Entity != "" {
		b = canon.AppendBytes(canon.AppendBool(canon.AppendUint(b, d.Serial), d.NeverSent), d.ReplacedBy)
	}
	if d.Entity != "" {
		b = canon.AppendBytes(b, d.Entity)
	}
	return b
}

func (d *DeadLetter) hasLevel4Fields() bool { return d.Serial > 0 || d.NeverSent || d.ReplacedBy != "" }

func decodeDeadLetter(r *canon.Reader) *DeadLetter {
	d := &DeadLetter{Key: decodeKey(r), Fingerprint: string(r.Bytes(MaxFingerprintBytes)), Original: string(r.Bytes(MaxFingerprintBytes))}
	d.Reason = Reason(r.Byte())
	d.Text, d.Correlation = string(r.Bytes(maxLabelBytes)), string(r.Bytes(maxLabelBytes))
	for _, n := range [...]*uint64{&d.Count, &d.First, &d.Last, &d.PayloadBytes, &d.RedrivenAt} {
		*n = r.Uint()
	}
	d.Payload = clone(r.Bytes(maxBlobBytes))
	d.Redriven, d.Redrive = string(r.Bytes(MaxMessageKeyBytes)), string(r.Bytes(maxLabelBytes))
	if r.Len() > 0 {
		d.Retried = r.Bool()
		requireCanonical(r, d.Retried || r.Len() > 0)
	}
	if r.Len() > 0 {
		d.Serial, d.NeverSent, d.ReplacedBy = r.Uint(), r.Bool(), string(r.Bytes(MaxFingerprintBytes))
		requireCanonical(r, d.hasLevel4Fields() || r.Len() > 0)
	}
	if r.Len() > 0 {
		d.Entity = string(r.Bytes(MaxMessageKeyBytes))
		requireCanonical(r, d.Entity != "")
	}
	if d.Reason < ReasonConflict || d.Reason > ReasonResolved {
		r.Fail(errors.New("dead letter has an unknown reason"))
	}
	return d
}

// Consumer holds a consumer's retention periods. The cluster defaults are copied when the
// consumer's first message arrives, so lowering a default does not affect existing consumers. For a
// raise, see [Inbox.RaiseDefaultRetention].
type Consumer struct {
	ConsumerKey
	RetentionPeriods
	// Declared reports that the Periods field was set explicitly. An undeclared consumer is deleted
	// once it is empty, unless it was paused or resumed individually.
	Declared bool
}

// RetentionPeriods holds retention periods in milliseconds of cluster time.
type RetentionPeriods struct {
	// Retention is how long a message key is retained after the message is finished.
	Retention uint64
	// ResultRetention is how long a message's result is retained. It is at most Retention.
	ResultRetention uint64
	// Horizon is the broker's maximum redelivery delay, or 0 if none was declared. Retention must
	// be longer than Horizon.
	Horizon uint64
	// EntityRetention is how long an entity's last sequence number is retained.
	EntityRetention uint64
}

// Append appends the canonical encoding of the consumer.
func (c *Consumer) Append(b []byte) []byte {
	return canon.AppendBool(c.RetentionPeriods.append(c.ConsumerKey.append(b)), c.Declared)
}

func (s *RetentionPeriods) append(b []byte) []byte {
	for _, n := range [...]uint64{s.Retention, s.ResultRetention, s.Horizon, s.EntityRetention} {
		b = canon.AppendUint(b, n)
	}
	return b
}

func decodeRetentionPeriods(r *canon.Reader) RetentionPeriods {
	return RetentionPeriods{Retention: r.Uint(), ResultRetention: r.Uint(), Horizon: r.Uint(), EntityRetention: r.Uint()}
}

// counter is a snapshot record that holds one integer: the fencing token counter or the extent's
// bound.
type counter uint64

// Append appends the canonical encoding of the number.
func (n counter) Append(b []byte) []byte { return canon.AppendUint(b, uint64(n)) }

// requireCanonical rejects an encoding that includes the trailing optional fields although none of
// them is set.
func requireCanonical(r *canon.Reader, anySet bool) {
	if !anySet {
		r.Fail(canon.ErrNotCanonical)
	}
}

func clone(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	return append([]byte(nil), b...)
}
