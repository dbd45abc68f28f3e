package inbox

// Moment is the time at which a call is decided. Values are milliseconds and at most MaxTime.
type Moment struct {
	// Time is cluster time, a lower bound on elapsed real time.
	Time uint64
	// Wall is the highest wall time of any entry up to this one. EntryWall is this entry's own.
	Wall, EntryWall uint64
}

// Limits holds the settings that [Inbox.Decide] depends on.
type Limits struct {
	// Storage quotas. A full inbox rejects new keys and never evicts existing ones.
	Records, Bytes, Consumers, Entities, Letters uint64
	// Optional quotas; 0 means no limit. MemoryBytes covers data that is never archived: unfinished
	// records, dead records and dead letters. ConsumerRecords and ConsumerBytes apply to each
	// consumer in ScopeUser. HTTPRecords and HTTPBytes apply to ScopeHTTP as a whole.
	MemoryBytes, ConsumerRecords, ConsumerBytes, HTTPRecords, HTTPBytes uint64
	// ResultBytes limits the combined size of a result and its transaction's response. PayloadBytes
	// limits the payload prefix stored in a dead letter.
	ResultBytes, PayloadBytes uint64
	// Retention is the default for consumers. HTTPRetention applies to HTTP idempotency keys.
	Retention, HTTPRetention uint64
	// Lease is the default lease duration, and MaxLease is the maximum.
	Lease, MaxLease uint64
	// MaxSkew is the maximum assumed difference between the wall clocks of two leaders.
	MaxSkew uint64
	// TrackFailures selects the rules of feature level 3, which do more than its name suggests:
	//   - Records get Failures and LastError, and responses get Failures, MaybeSent and
	//     SameSequence. Replicas below that level cannot decode them.
	//   - A takeover with an invalid idempotency window is rejected. Below that level it makes the
	//     message uncertain.
	TrackFailures bool
}

// Problem describes why a call was rejected. A rejected call changes nothing.
type Problem struct {
	Code   Code
	Limit  uint64 // the limit that was violated, if any
	Detail string // the offending field or setting; stored, so its text must never change
}

// Code classifies a Problem.
type Code uint8

const (
	// Invalid means that a field is out of range.
	Invalid Code = iota + 1
	// Full means that the quota for messages, bytes, dead letters, entities or consumers is
	// reached.
	Full
	// ResultTooLarge means that a result and its transaction's response exceed Limits.ResultBytes.
	ResultTooLarge
	// RetentionTooShort means that a retention does not exceed the redelivery horizon.
	RetentionTooShort
	// SpanTooShort means that the idempotency window is too short for the lease and clock skew.
	SpanTooShort
	// ClockBehind means that the leader's clock lags an earlier leader's too far to time the
	// window.
	ClockBehind
	// NotFound means that the record or dead letter does not exist.
	NotFound
	// NotResolvable means that the message is not uncertain, or that its lease is still active. In
	// the second case Problem.Limit is the cluster time at which the lease expires.
	NotResolvable
	// KeyTaken means that a redrive's new key is in use, or the dead letter was already redriven.
	KeyTaken
	// MaxCode is the highest valid Code.
	MaxCode = KeyTaken
)

// Values of [Problem.Detail] that give a code a more specific meaning. These problems reuse codes
// that clients of every version handle safely.
const (
	// DetailPaused accompanies Full. It means that the consumer accepts no messages until it is
	// resumed.
	DetailPaused = "paused"
	// DetailNotRejected accompanies NotResolvable. It means that the message to retry was not
	// rejected by a worker, or is stale.
	DetailNotRejected = "not rejected"
	// DetailRedriven accompanies KeyTaken. It means that the dead letter cannot be retried because
	// it was redriven.
	DetailRedriven = "redriven"
	// DetailRetried accompanies KeyTaken. It means that the dead letter cannot be redriven because
	// it is being retried.
	DetailRetried = "retried"
	// DetailKeyReused accompanies KeyTaken. It means that the dead letter cannot be retried because
	// another message has its key.
	DetailKeyReused = "key reused"
)

func invalid(field string, limit uint64) *Problem { return &Problem{Invalid, limit, field} }
