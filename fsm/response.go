package fsm

import (
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// Failure is the reason a command had no effect. Its values are part of the storage format.
type Failure uint8

// Command failures.
const (
	NoFailure       Failure = 0
	NotANumber      Failure = 1
	Overflow        Failure = 2
	KeyEmpty        Failure = 3
	KeyTooLong      Failure = 4
	ValueTooLarge   Failure = 5
	TxnTooLarge     Failure = 6
	CommandTooLarge Failure = 7
	KeySpaceFull    Failure = 8
	UnknownCommand  Failure = 9
	InvalidSetting  Failure = 10
	InvalidCommand  Failure = 11
	// NotReady means that genesis has not been applied yet. It is the only failure whose outcome is
	// Refused.
	NotReady Failure = 12
	// BelowMin means that the result of an increment would be less than Op.Min.
	BelowMin Failure = 13
	// NameUnknown means that an access change names a role, user or token that does not exist.
	NameUnknown Failure = 14
	// AccessFull means that the quota of roles, users or tokens is exhausted.
	AccessFull Failure = 15
	// NoAdministrator means that an access change would leave the cluster without an administrator.
	NoAdministrator Failure = 16
	// AccessChanged means that authentication was enabled or disabled after the node chose the
	// namespace of an Idempotency-Key. Nothing was recorded, and the node must choose again.
	AccessChanged Failure = 17
	// EphemeralFull means that the client has reached its limit of ephemeral keys.
	EphemeralFull Failure = 18
	// LockLost means that the key given to a CheckLock operation does not hold its lock.
	LockLost Failure = 19
	// LockHeld means that a TryLock operation failed because the lock's queue was not empty.
	LockHeld Failure = 20
	// LocksSuspended means that a lock granted by the cluster's predecessor may still be held.
	// Response.Limit is the remaining duration of the suspension, in milliseconds.
	LocksSuspended Failure = 21
	// KeyNotFound means that the key of a PutKeepTTL operation is missing or has expired.
	KeyNotFound Failure = 22
	// LaterKeyExists means that Response.Key sorts after the key that a PutNext would create.
	LaterKeyExists Failure = 23
	numFailures    Failure = 24
	// InboxFailure is the base value for inbox failures. Each inbox failure equals InboxFailure
	// plus an [inbox.Code].
	InboxFailure Failure = 64
	maxFailure           = InboxFailure + Failure(inbox.MaxCode)
)

// Response is the response to a command.
type Response struct {
	Failure Failure
	// Limit is the limit that was exceeded, if any.
	Limit uint64
	// Detail names the offending field or setting. It is stored, so its text must never change.
	Detail string
	// Key is the key of the operation that failed, or of the comparison that could not be evaluated.
	// It must stay out of error texts, which operators can read without permissions for keys.
	Key []byte
	// Revision is the revision of the key space after the command.
	Revision uint64
	// Succeeded reports whether all comparisons were true. It is also true for a command that has
	// no comparisons.
	Succeeded bool
	// Ops has one result per executed operation.
	Ops []OpResult
	// Inbox is the response to an inbox call. It is nil for other commands and for rejected calls.
	// If Inbox is set, the fields above describe the message's transaction, which may have run in
	// this call or during an earlier delivery. In that case any Failure is recorded with the
	// message.
	Inbox *inbox.Response
	// Sources lists the keys that the results in Ops came from, so that a node can check the
	// caller's permissions before it replays those results for a duplicate. It is set only for
	// messages processed with authentication enabled.
	Sources []Source
	// Batch holds the encoded response to each call of a batch, which is empty if the call was not
	// run. If it is set, no other field is.
	Batch [][]byte
}

// OpResult is the result of one operation.
type OpResult struct {
	Deleted uint64     // number of keys that a delete removed
	Number  int64      // value after an increment; 1 if a refresh found its key
	Length  uint64     // length of the value after an append
	Keys    []KeyValue // previous value of a put or delete, result of a get or PutNext, or page of a range
	Page    bool       // true if Keys is a page of a range
	More    bool       // true if the range continues after this page
}

// KeyValue is a key with its value and metadata.
type KeyValue struct {
	Key, Value                           []byte
	CreateRevision, ModRevision, Version uint64
	// TTL is the remaining cluster time in milliseconds, or 0 if the key does not expire.
	TTL uint64
	// Ephemeral reports that a client owns the key. The encoding of responses has no place for it, so
	// only the reads of a [State] set it, and no command does.
	Ephemeral bool
}

func failed(f Failure, limit uint64, detail string) *Response {
	return &Response{Failure: f, Limit: limit, Detail: detail}
}

const maxDetail = 4096

// Encode returns the canonical encoding of the response, which is stored for deduplication.
func (a *Response) Encode() []byte { return a.append(nil) }

func (a *Response) append(b []byte) []byte {
	if a.Batch != nil {
		return appendBatch(append(b, batchMarker), a.Batch)
	}
	b = appendSources(b, a.Sources)
	b = appendFailureKey(b, a.Key)
	b = append(b, byte(a.Failure))
	if a.Failure != NoFailure {
		b = canon.AppendUint(b, a.Limit)
		b = canon.AppendBytes(b, a.Detail[:min(len(a.Detail), maxDetail)])
	} else {
		b = canon.AppendUint(b, a.Revision)
		b = canon.AppendBool(b, a.Succeeded)
		b = canon.AppendList(b, a.Ops, (*OpResult).append)
	}
	if a.Inbox != nil {
		b = a.Inbox.Append(b)
	}
	return b
}

func (o *OpResult) append(b []byte) []byte {
	b = canon.AppendUint(b, o.Deleted)
	b = canon.AppendInt(b, o.Number)
	b = canon.AppendUint(b, o.Length)
	b = canon.AppendBool(b, o.Page)
	b = canon.AppendBool(b, o.More)
	return canon.AppendList(b, o.Keys, (*KeyValue).append)
}

func (k *KeyValue) append(b []byte) []byte {
	b = canon.AppendBytes(b, k.Key)
	b = canon.AppendBytes(b, k.Value)
	for _, n := range [...]uint64{k.CreateRevision, k.ModRevision, k.Version, k.TTL} {
		b = canon.AppendUint(b, n)
	}
	return b
}

// DecodeResponse decodes a response. Byte slices in the result alias b.
func DecodeResponse(b []byte) (*Response, error) {
	r := canon.NewReader(b)
	response := new(Response)
	// The tag is either a Failure or one of three markers, which no Failure equals.
	tag := r.Byte()
	if tag == sourcesMarker {
		response.Sources = decodeSources(r)
		tag = r.Byte()
	}
	if tag == failureKeyMarker {
		response.Key = decodeFailureKey(r)
		tag = r.Byte()
	}
	switch failure := Failure(tag); {
	case response.Key != nil && (failure == NoFailure || tag == batchMarker):
		r.Fail(canon.ErrNotCanonical)
	case tag == batchMarker && response.Sources == nil:
		response.Batch = decodeBatch(r)
	case !failure.known():
		r.Fail(errors.New("unknown failure code"))
	case failure != NoFailure:
		response.Failure = failure
		response.Limit = r.Uint()
		response.Detail = string(r.Bytes(maxDetail))
	default:
		response.Revision = r.Uint()
		response.Succeeded = r.Bool()
		response.Ops = canon.ReadList(r, r.Len(), decodeOpResult)
	}
	if r.Len() > 0 && response.Batch == nil {
		response.Inbox = inbox.DecodeResponse(r)
	}
	if err := r.Done(); err != nil {
		return nil, fmt.Errorf("cannot decode stored response: %w", err)
	}
	return response, nil
}

// known reports whether f is NoFailure or a failure that this version defines.
func (f Failure) known() bool {
	fromInbox := InboxFailure < f && f <= maxFailure
	return f < numFailures || fromInbox
}

func decodeOpResult(r *canon.Reader) (o OpResult) {
	o.Deleted = r.Uint()
	o.Number = r.Int()
	o.Length = r.Uint()
	o.Page = r.Bool()
	o.More = r.Bool()
	o.Keys = canon.ReadList(r, r.Len(), decodeKeyValue)
	return o
}

func decodeKeyValue(r *canon.Reader) (k KeyValue) {
	k.Key = r.Bytes(MaxCommandBytes)
	k.Value = r.Bytes(MaxCommandBytes)
	for _, n := range [...]*uint64{&k.CreateRevision, &k.ModRevision, &k.Version, &k.TTL} {
		*n = r.Uint()
	}
	return k
}
