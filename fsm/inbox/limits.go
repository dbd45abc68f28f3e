package inbox

// Moment is the time at which a call is evaluated. Times are in milliseconds and do not exceed
// MaxTime.
type Moment struct {
	// Time is cluster time, a lower bound on elapsed real time.
	Time uint64
	// Wall is the highest wall time of any log entry up to and including the current one; see also
	// [Inbox.LowerWall]. EntryWall is the wall time of the current entry.
	Wall, EntryWall uint64
	// Index is the log index of the current entry.
	Index uint64
}

// Limits holds the settings that [Inbox.Decide] depends on.
type Limits struct {
	// Storage quotas. A full inbox rejects new keys and never evicts existing ones.
	Records, Bytes, Consumers, Entities, Letters uint64
	// Optional quotas; 0 means no limit. MemoryBytes covers data that is never archived: unfinished
	// records, dead records and dead letters. ConsumerRecords and ConsumerBytes apply to each
	// consumer in ScopeUser. HTTPRecords and HTTPBytes apply to ScopeHTTP as a whole.
	MemoryBytes, ConsumerRecords, ConsumerBytes, HTTPRecords, HTTPBytes uint64
	// Shares limits each consumer to seven eighths of what the other consumers leave of
	// MemoryBytes, Letters and Entities, so that no consumer can use up these quotas.
	Shares bool
	// ResultBytes limits the combined size of a result and its transaction's response. PayloadBytes
	// limits the payload prefix stored in a dead letter.
	ResultBytes, PayloadBytes uint64
	// Retention is the default retention for consumers. HTTPRetention is the retention for HTTP
	// idempotency keys.
	Retention, HTTPRetention uint64
	// Lease is the default lease duration, and MaxLease is the maximum.
	Lease, MaxLease uint64
	// MaxSkew is the maximum assumed difference between the wall clocks of two leaders.
	MaxSkew uint64
	// TrackFailures enables the rules of feature level 3, which go beyond tracking failures:
	//   - Records include Failures and LastError, and responses include Failures, MaybeSent and
	//     SameSequence. Replicas below level 3 cannot decode these fields.
	//   - An attempt to take over a message with an invalid idempotency window is rejected. Below
	//     level 3, such an attempt makes the message uncertain.
	TrackFailures bool
	// TrackLeases enables the rules of feature level 4:
	//   - Records and grants count lost grants and crashes.
	//   - External work and other work on one entity wait for each other's leases.
	//   - Dead letters have a serial number, for their version.
	//   - A conflict does not erase the redrive of a dead letter.
	TrackLeases bool
	// DropEndedLeases enables the rules of feature level 9:
	//   - A completed or stale record has no owner and no lease.
	//   - A Release that leaves its message uncertain ends the lease, so that an operator can resolve
	//     the message at once.
	DropEndedLeases bool
}

// LiftQuotas raises the storage quotas that cannot be disabled so far that they reject nothing.
func (l *Limits) LiftQuotas() {
	const none = 1 << 62
	l.Records, l.Bytes, l.Consumers, l.Entities, l.Letters = none, none, none, none, none
}

// Problem describes why a call was rejected. A rejected call changes nothing.
type Problem struct {
	Code   Code
	Limit  uint64 // the limit that was violated, if any
	Detail string // the offending field or setting; this text is stored, so it must never change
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
	// ClockBehind means that the leader's clock is so far behind an earlier leader's clock that the
	// idempotency window cannot be measured.
	ClockBehind
	// NotFound means that the record or dead letter does not exist.
	NotFound
	// NotResolvable means that the message is not uncertain, or that its lease is still active. In
	// the second case Problem.Limit is the cluster time at which the lease expires.
	NotResolvable
	// KeyTaken means that the new message key of a redrive is already in use, or that the dead
	// letter was already redriven.
	KeyTaken
	// VersionChanged means that the target of a call does not have the version in Call.IfVersion.
	VersionChanged
	// MaxCode is the highest valid Code.
	MaxCode = VersionChanged
)

// Values of [Problem.Detail] that give a code a more specific meaning. These problems reuse codes
// that clients of every version handle safely.
const (
	// DetailPaused accompanies Full. It means that the consumer accepts no messages until it is
	// resumed.
	DetailPaused = "paused"
	// DetailShareOf, followed by the name of a quota, accompanies Full. It means that the consumer
	// has used up its share of that quota; see Limits.Shares.
	DetailShareOf = "share of "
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
	// DetailReplaced accompanies KeyTaken. It means that the dead letter cannot be retried or
	// redriven because a corrected body was admitted in its place.
	DetailReplaced = "replaced"
	// DetailCorrectionUsed accompanies KeyTaken. It means that the corrected body cannot be
	// admitted because it was itself redriven or rejected.
	DetailCorrectionUsed = "correction used"
	// DetailSiblingRedriven accompanies KeyTaken. It means that the dead letter cannot be retried
	// because another body of its key, which may be the same event, was redriven.
	DetailSiblingRedriven = "sibling redriven"
	// DetailNotDelivered accompanies NotResolvable. It means that the message cannot be corrected
	// because it was rejected before its first delivery, so the body to keep out is unknown.
	DetailNotDelivered = "not delivered"
	// DetailFinished accompanies NotResolvable. It means that the message cannot be stopped because
	// it is completed or stale.
	DetailFinished = "finished"
	// DetailStops accompanies Full. It means that [MaxStops] messages are stopped.
	DetailStops = "stopped messages"
)

func invalid(field string, limit uint64) *Problem { return &Problem{Invalid, limit, field} }
