package consume

import (
	"context"
	"log/slog"
	"time"
)

// Receipt describes a completed message.
type Receipt struct {
	// Duplicate reports that the message was completed by another delivery, or by an earlier
	// attempt of this call.
	Duplicate bool
	// Result is the handler's result, or the value given to client.RecordResult.
	Result []byte
	// ResultGone reports that Result and the results in Txn have expired. Txn.Succeeded remains.
	ResultGone bool
	// Txn is the original transaction's result. All fields of its Meta except Revision describe the
	// current call.
	Txn TxnResult
	// Attempts is the number of grants issued for the message.
	Attempts uint64
}

// Decision describes the result of one call to an inbox, for logs and metrics.
type Decision struct {
	// Consumer, Key and CorrelationID identify the message.
	Consumer, Key, CorrelationID string
	// Call is process, begin, extend, complete, abandon, release or attach.
	Call string
	// Status is the message's status, such as processed, duplicate, granted, in_progress, conflict
	// or uncertain. If there is no such status, it is the error code in lower case.
	Status string
	// Outcome is the outcome of the call.
	Outcome Outcome
	// Attempt and Fence are the latest grant's attempt number and fencing token, or 0.
	Attempt, Fence uint64
	// Elapsed is the latency of the call.
	Elapsed time.Duration
}

// LogValue implements [slog.LogValuer].
func (d Decision) LogValue() slog.Value {
	return slog.GroupValue(slog.String("correlation", d.CorrelationID), slog.String("consumer", d.Consumer), slog.String("key", d.Key),
		slog.String("call", d.Call), slog.String("status", d.Status), slog.String("outcome", d.Outcome.String()),
		slog.Uint64("attempt", d.Attempt), slog.Uint64("fence", d.Fence), slog.Duration("elapsed", d.Elapsed))
}

// Meta is response metadata. A retry gets the same Revision, Index and Term as the original.
type Meta struct {
	Revision    uint64 // the store's revision after the write, or at the read
	Index, Term uint64 // the log entry that decided the write; for a read, Index is the applied index
	Replayed    bool   // the cluster returned a stored response to a retry
	Node        string // the ID of the node that responded
}

// KeyValue is a key with its value and metadata.
type KeyValue struct {
	Key   string
	Value []byte
	// CreateRevision and ModRevision are the revisions of the key's creation and last change.
	CreateRevision, ModRevision uint64
	// Version is 1 when the key is created and increases with each change.
	Version uint64
	// TTL is the cluster time until the key expires, or 0 if it never does.
	TTL time.Duration
}

// OpResult is the result of one operation.
type OpResult struct {
	Deleted   uint64     // the number of keys deleted
	Number    int64      // the value after an increment; 1 if a refresh found its key
	Length    uint64     // the length of the value after an append, in bytes
	Previous  *KeyValue  // the key read by OpGet or requested with ReturnPrevious; nil if absent
	KeyValues []KeyValue // the page read by OpRange
	More      bool       // the range has more keys after this page
	Key       string     // the key that OpPutNext created
}

// Result is the general form of a write's result.
type Result struct {
	Meta
	// Succeeded reports whether all comparisons of a transaction were true. It is always true for
	// writes that are not transactions.
	Succeeded bool
	// Ops has one result for each operation that ran. For a duplicate message, it is empty if the
	// original transaction used keys that the user is not allowed to read.
	Ops []OpResult
	// Lifetime is set if the executed branch wrote an ephemeral key. See client.Ephemeral.
	Lifetime context.Context
}

// TxnResult is the result of a transaction.
type TxnResult = Result
