package inbox

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"

	"github.com/kvonce/kvonce/internal/canon"
)

// Sizes that the log and snapshot formats fix. Below them the settings decide.
const (
	// MaxConsumerBytes is the longest name of a consumer.
	MaxConsumerBytes = 1024
	// MaxMessageKeyBytes is the longest message key and the longest name of an entity.
	MaxMessageKeyBytes = 4096
	// MaxFingerprintBytes is the longest fingerprint; that of SHA-512.
	MaxFingerprintBytes = 64
	// MaxLabelBytes is the longest correlation id, reason and redrive key.
	MaxLabelBytes = 1024
	// MaxBlobBytes is the largest result, stored answer or payload.
	MaxBlobBytes = 8 << 20
	// MaxSpan is the longest span, in milliseconds: a hundred years.
	MaxSpan = 100 * 365 * 24 * 3600 * 1000
	// MaxTime is the latest time that is counted with, in milliseconds; spans that are added to it stay in range.
	MaxTime = 1 << 62
	// Overhead is what a record counts besides its bytes.
	Overhead = 256
)

// Kinds of records, as numbered in snapshots and digests. The low ones are also the kinds of what becomes due, in the
// order of removal among items with one deadline; KindResult and KindExternal are only that.
const (
	KindRecord     = 4
	KindResult     = 5
	KindExternal   = 6
	KindEntity     = 7
	KindDeadLetter = 8
	KindConsumer   = 20
	KindFence      = 21
)

// Scope keeps keys that users choose apart from those that a node makes, whatever bytes they consist of.
type Scope byte

const (
	// ScopeUser holds the consumers that users name.
	ScopeUser Scope = 0
	// ScopeHTTP holds the requests that came over HTTP with an Idempotency-Key. It can't be reached by any call from
	// outside.
	ScopeHTTP Scope = 1
	numScopes Scope = 2
)

// ConsumerKey names a consumer.
type ConsumerKey struct {
	Scope Scope
	Name  string
}

// Owned tells, of a consumer in ScopeHTTP, whether its keys belong to one user. Its name begins with that user's, which is empty for the keys that
// all callers share.
func (a ConsumerKey) Owned() bool { return a.Name != "" && a.Name[0] != 0 }

func (a ConsumerKey) less(b ConsumerKey) bool {
	return a.Scope < b.Scope || a.Scope == b.Scope && a.Name < b.Name
}

func (a ConsumerKey) append(b []byte) []byte {
	return canon.AppendBytes(append(b, byte(a.Scope)), a.Name)
}

func decodeConsumerKey(r *canon.Reader) ConsumerKey {
	k := ConsumerKey{Scope: Scope(r.Byte()), Name: string(r.Bytes(MaxConsumerBytes))}
	if k.Scope >= numScopes {
		r.Fail(errors.New("consumer of an unknown scope"))
	}
	return k
}

// Key names a message. Consumer and message key are compared as bytes and never joined.
type Key struct {
	ConsumerKey
	// Message is a business key or an id that the producer gave; never an id that a broker gives to a delivery.
	Message string
}

func (a *Key) less(b *Key) bool {
	if a.ConsumerKey != b.ConsumerKey {
		return a.ConsumerKey.less(b.ConsumerKey)
	}
	return a.Message < b.Message
}

func (a Key) append(b []byte) []byte { return canon.AppendBytes(a.ConsumerKey.append(b), a.Message) }

func decodeKey(r *canon.Reader) Key {
	return Key{decodeConsumerKey(r), string(r.Bytes(MaxMessageKeyBytes))}
}

// Downstream returns the idempotency key that is to be passed on to whatever the message's effect touches outside. It
// depends on consumer and message key alone, so that every attempt, whoever makes it, passes the same.
func (a Key) Downstream() string {
	sum := sha256.Sum256(a.append([]byte("kvonce downstream 1\x00")))
	return "kvonce-" + hex.EncodeToString(sum[:16])
}

// State is where a message stands.
type State uint8

const (
	// InProgress means that a worker was granted the work; its lease may be over.
	InProgress State = 1
	// Completed means that the message took effect, once.
	Completed State = 2
	// Released means that the last grant was given back before anything happened.
	Released State = 3
	// Uncertain means that an effect outside may have happened and that no further attempt is safe.
	Uncertain State = 4
	// Stale means that the message came after a later one of its entity, and that it was not run.
	Stale State = 5
	// Dead means that the message was given up; it was not run, or its effect was undone by hand.
	Dead      State = 6
	numStates State = 7
)

// terminal tells whether a message in this state is never run again.
func (s State) terminal() bool { return s == Completed || s == Stale || s == Dead }

// Record is what is kept of a message. A Record in an inbox never changes; each change makes a new one.
type Record struct {
	Key
	State State
	// External tells that a grant was given for work that touches the outside, so that something may have been sent.
	External bool
	// MaybeSent tells that a grant before the current one ended without word, so that it may have sent something.
	MaybeSent bool
	// Succeeded is false for a message that was recorded as done although a comparison failed.
	Succeeded bool
	// ResultGone tells that Result and Answer were dropped after the consumer's span for results.
	ResultGone bool
	// Fingerprint tells this message from another one under the same key.
	Fingerprint string
	// Fence is the number of the last grant, or of what ended it; 0 for a message that was never granted.
	Fence uint64
	// Owner is the nonce of the worker that holds or held the last grant.
	Owner [16]byte
	// Lease is the cluster time at which the last grant's lease ends, in milliseconds; 0 for an uncertain message whose
	// lease is over.
	Lease uint64
	// Attempts counts the grants.
	Attempts uint64
	// Span is how long the downstream keeps its idempotency key, in milliseconds, counted from the first send; 0 when it
	// keeps none.
	Span uint64
	// FirstTime is the cluster time of the first grant that may have sent something.
	FirstTime uint64
	// FirstWall is the leader's wall time of that grant's own log entry, in milliseconds since 1970.
	FirstWall uint64
	// Created is the cluster time at which the key was first seen.
	Created uint64
	// Since is the cluster time of the last change of state.
	Since uint64
	// Entity and Sequence order the messages of one entity; an empty entity for none.
	Entity   string
	Sequence uint64
	// Correlation is the caller's label, for logs.
	Correlation string
	// Result is what the caller recorded; Answer what its transaction answered, as the state machine encodes it.
	Result, Answer []byte
}

func (r *Record) size() uint64 {
	return Overhead + uint64(len(r.Name)+len(r.Message)+len(r.Fingerprint)+len(r.Entity)+len(r.Correlation)+len(r.Result)+len(r.Answer))
}

// hasResult tells whether a result is kept; only what is completed has one.
func (r *Record) hasResult() bool { return len(r.Result)+len(r.Answer) > 0 }

// Append appends the canonical bytes of the record.
func (r *Record) Append(b []byte) []byte {
	b = r.Key.append(b)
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
	return canon.AppendBytes(b, r.Answer)
}

func (r *Record) numbers() [8]*uint64 {
	return [...]*uint64{&r.Lease, &r.Attempts, &r.Span, &r.FirstTime, &r.FirstWall, &r.Created, &r.Since, &r.Sequence}
}

func (r *Record) flags() [4]*bool {
	return [...]*bool{&r.External, &r.MaybeSent, &r.Succeeded, &r.ResultGone}
}

func decodeRecord(in *canon.Reader) *Record {
	r := &Record{Key: decodeKey(in), State: State(in.Byte())}
	r.Fingerprint = string(in.Bytes(MaxFingerprintBytes))
	r.Fence = in.Uint()
	copy(r.Owner[:], in.Fixed(len(r.Owner)))
	for _, n := range r.numbers() {
		*n = in.Uint()
	}
	for _, f := range r.flags() {
		*f = in.Bool()
	}
	r.Entity, r.Correlation = string(in.Bytes(MaxMessageKeyBytes)), string(in.Bytes(MaxLabelBytes))
	r.Result, r.Answer = clone(in.Bytes(MaxBlobBytes)), clone(in.Bytes(MaxBlobBytes))
	if r.State < InProgress || r.State >= numStates {
		in.Fail(errors.New("inbox record in an unknown state"))
	}
	return r
}

// Entity is the last message of an entity that took effect.
type Entity struct {
	ConsumerKey
	Entity   string
	Sequence uint64
	// Message is the key of that message.
	Message string
	// Since is the cluster time at which it took effect.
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

// Append appends the canonical bytes of the mark.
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

// Reason says why a dead letter was written.
type Reason uint8

const (
	// ReasonConflict means that another message came under a key that was taken.
	ReasonConflict Reason = 1
	// ReasonRejected means that a worker gave the message up.
	ReasonRejected Reason = 2
	// ReasonResolved means that an operator gave an uncertain message up.
	ReasonResolved Reason = 3
)

// DeadLetter is a message that was put aside. It is named by its key and its own fingerprint.
type DeadLetter struct {
	Key
	// Fingerprint is that of the message that was put aside, Original that of the message that holds the key.
	Fingerprint, Original string
	Reason                Reason
	// Text is what the worker or operator said of it.
	Text        string
	Correlation string
	// Count says how often the message came; First and Last are cluster times in milliseconds.
	Count, First, Last uint64
	// Payload is the beginning of the message, PayloadBytes how long it was; 0 while nobody has sent it.
	Payload      []byte
	PayloadBytes uint64
	// Redriven is the new message key it was handed out under, with Redrive, the key of that request; both empty until then.
	Redriven, Redrive string
	// RedrivenAt is the cluster time of it.
	RedrivenAt uint64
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
		len(d.Payload)+len(d.Redriven)+len(d.Redrive))
}

// Append appends the canonical bytes of the dead letter.
func (d *DeadLetter) Append(b []byte) []byte {
	b = canon.AppendBytes(canon.AppendBytes(d.Key.append(b), d.Fingerprint), d.Original)
	b = append(b, byte(d.Reason))
	b = canon.AppendBytes(canon.AppendBytes(b, d.Text), d.Correlation)
	for _, n := range [...]uint64{d.Count, d.First, d.Last, d.PayloadBytes, d.RedrivenAt} {
		b = canon.AppendUint(b, n)
	}
	b = canon.AppendBytes(b, d.Payload)
	return canon.AppendBytes(canon.AppendBytes(b, d.Redriven), d.Redrive)
}

func decodeDeadLetter(r *canon.Reader) *DeadLetter {
	d := &DeadLetter{Key: decodeKey(r), Fingerprint: string(r.Bytes(MaxFingerprintBytes)), Original: string(r.Bytes(MaxFingerprintBytes))}
	d.Reason = Reason(r.Byte())
	d.Text, d.Correlation = string(r.Bytes(MaxLabelBytes)), string(r.Bytes(MaxLabelBytes))
	for _, n := range [...]*uint64{&d.Count, &d.First, &d.Last, &d.PayloadBytes, &d.RedrivenAt} {
		*n = r.Uint()
	}
	d.Payload = clone(r.Bytes(MaxBlobBytes))
	d.Redriven, d.Redrive = string(r.Bytes(MaxMessageKeyBytes)), string(r.Bytes(MaxLabelBytes))
	if d.Reason < ReasonConflict || d.Reason > ReasonResolved {
		r.Fail(errors.New("dead letter with an unknown reason"))
	}
	return d
}

// Consumer holds the spans of one consumer. The defaults of the cluster are copied into it when its first message
// comes, so that a change of a default touches nobody. All are in milliseconds of cluster time.
type Consumer struct {
	ConsumerKey
	Spans
	// Declared tells that the spans were set on purpose. Other consumers go with the last of their records.
	Declared bool
}

// Spans says how long a consumer's records are kept.
type Spans struct {
	// Retention is how long a key is kept after the message was done.
	Retention uint64
	// ResultRetention is how long its result is kept; at most Retention.
	ResultRetention uint64
	// Horizon is how late the queue may deliver a message again; Retention must be longer. 0 when it wasn't declared.
	Horizon uint64
	// EntityRetention is how long the last sequence of an entity is kept.
	EntityRetention uint64
}

// Append appends the canonical bytes of the consumer.
func (c *Consumer) Append(b []byte) []byte {
	return canon.AppendBool(c.Spans.append(c.ConsumerKey.append(b)), c.Declared)
}

func (s *Spans) append(b []byte) []byte {
	for _, n := range [...]uint64{s.Retention, s.ResultRetention, s.Horizon, s.EntityRetention} {
		b = canon.AppendUint(b, n)
	}
	return b
}

func decodeSpans(r *canon.Reader) Spans {
	return Spans{Retention: r.Uint(), ResultRetention: r.Uint(), Horizon: r.Uint(), EntityRetention: r.Uint()}
}

// fence is the counter of grants as a record; the tables hold it once it isn't 0.
type fence uint64

// Append appends the canonical bytes of the counter.
func (f fence) Append(b []byte) []byte { return canon.AppendUint(b, uint64(f)) }

func clone(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	return append([]byte(nil), b...)
}
