package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// FeatureLevel is the highest feature level that this version supports. The effect of an entry and
// the encoding of entries, snapshots and digests depend only on the state's level, which lets nodes
// of different versions share a cluster. Each level adds the following features:
//
//	1  the features of version 0.1.0
//	2  feature level history; numeric comparisons; increments with a lower bound; require_tls;
//	   records of predecessor clusters and their clients; users and permissions
//	3  a response budget per entry; the counter jump after a restore; the monitor permission;
//	   source keys of message results; redelivery horizons that persist when omitted;
//	   retention changes that apply to stored HTTP keys; message failure counts;
//	   the inbox calls Release, Retry, Pause and Resume;
//	   the message archive, with expiry in queue order; quotas for memory, consumers and HTTP keys;
//	   ephemeral keys and locks
//	4  a removal budget for each kind of item, and turns for consumers;
//	   a limit on the share of one consumer in the quotas for memory, dead letters and entities;
//	   protection of the keys in a lock's queue;
//	   users and reserved slots of clients; ExpireClients; ResetClockMark;
//	   quota exemptions for operators' commands; wall times of inbox records;
//	   counts of lost grants and crashes; leases that cover an entity; the inbox calls Stop, Unstop
//	   and RetryCorrected; verdicts that are conditional on a version
//	5  generations in the archive; bases of the continuous backup that share messages;
//	   higher maxima for the inbox's quotas; ProcessBatch; a removal budget that grows with the
//	   messages in an entry
//	6  retention periods that persist when omitted; inbox calls with an unset sequence or for an else
//	   branch; duplicates that report an operator's verdict; ImportItems
//	7  PutKeepTTL and Refresh
//	8  entities that last while a message waits for an operator; undeclared consumers that follow a
//	   raise of the default retention; PutNext; LessOrEqual and GreaterOrEqual; the key of a failure;
//	   Begin and Complete in batches
//	9  leases that end when their holder finishes a message or releases it as uncertain;
//	   failures of PutNext without a detail
const FeatureLevel = 9

// MinServingLevel is the lowest feature level at which a cluster accepts requests. The state machine
// still supports the lower levels, because old logs and continuous backups replay at their own.
const MinServingLevel = 7

// Level 2.
const (
	// integerLevel is the feature level that adds [TargetInteger] and [IncrementWithMin].
	integerLevel = 2
	// accessLevel is the feature level that adds [SetAccess] and the setting [RequireTLS].
	accessLevel = 2
)

// Level 3.
const (
	// budgetLevel is the feature level from which an entry has a response budget; see
	// responseBudget.
	budgetLevel = 3
	// jumpLevel is the minimum feature level of a restored state.
	jumpLevel = 3
	// monitorLevel is the feature level that adds the monitor permission.
	monitorLevel = 3
	// sourcesLevel is the feature level from which the stored response of a message lists its
	// sources.
	sourcesLevel = 3
	// retentionLevel is the feature level that adds two behaviors: a consumer keeps its redelivery
	// horizon when a later declaration omits it, and a change of http_key_retention_ms applies to
	// stored keys immediately.
	retentionLevel = 3
	// retryLevel is the feature level that adds failure counts, and the inbox call kinds from
	// [inbox.Release] to [inbox.ResumeAll].
	retryLevel = 3
	// archiveLevel is the feature level from which finished messages can be archived.
	archiveLevel = 3
	// ephemeralLevel is the feature level that adds ephemeral keys and locks.
	ephemeralLevel = 3
)

// Level 4.
const (
	// fairExpiryLevel is the feature level from which a backlog of expired items delays only items
	// of the same kind or, in the inbox, of the same consumer.
	fairExpiryLevel = 4
	// sharesLevel is the feature level from which a per-consumer quota also limits each consumer's
	// share of the inbox's quotas (inbox.Limits.Shares).
	sharesLevel = 4
	// protectedQueueLevel is the feature level from which only joining a lock's queue creates a
	// queue key, and no write changes the owner of one.
	protectedQueueLevel = 4
	// operatorLevel is the feature level that adds [ItemRegisterAs], [ExpireClients],
	// [ResetClockMark] and the quota exemptions of operators' commands.
	operatorLevel = 4
	// wallTimeLevel is the feature level from which the state records anchors.
	wallTimeLevel = 4
	// stopLevel is the feature level that adds [inbox.Stop], [inbox.Unstop],
	// [inbox.RetryCorrected], versions, and the rules of [inbox.Limits.TrackLeases].
	stopLevel = 4
)

// Level 5.
const (
	// GenerationsLevel is the feature level from which the archive and the continuous backup may
	// use formats that divide the finished messages into immutable parts.
	GenerationsLevel = 5
	// batchLevel is the feature level that adds [ProcessBatch].
	batchLevel = 5
)

// Level 6.
const (
	// keptRetentionLevel is the feature level from which an omitted period never shortens
	// deduplication.
	keptRetentionLevel = 6
	// intentLevel is the feature level that adds [inbox.Call.SequenceUnset],
	// [inbox.Call.ElseBranch] and [inbox.Response.Resolved].
	intentLevel = 6
	// importLevel is the feature level that adds [ImportItems].
	importLevel = 6
)

// Level 7.
const (
	// refreshLevel is the feature level that adds [PutKeepTTL] and [Refresh].
	refreshLevel = 7
)

// Level 8.
const (
	// lastingRetentionLevel is the feature level from which undeclared consumers follow a raise of
	// inbox_retention_ms, and from which an entity lasts while one of its messages waits for an
	// operator.
	lastingRetentionLevel = 8
	// ledgerLevel is the feature level that adds [PutNext], [LessOrEqual], [GreaterOrEqual] and
	// [Response.Key].
	ledgerLevel = 8
	// leaseBatchLevel is the feature level from which a batch may also hold [inbox.Begin] and
	// [inbox.Complete] calls.
	leaseBatchLevel = 8
)

// Level 9.
const (
	// endedLeaseLevel is the feature level that adds the rules of [inbox.Limits.DropEndedLeases].
	endedLeaseLevel = 9
	// laterKeyLevel is the feature level from which [LaterKeyExists] has no [Response.Detail]. That
	// tells the failure from those that were recorded with an earlier message, which must not change.
	laterKeyLevel = 9
)

// Level returns the feature level, which never decreases.
func (s *State) Level() uint64 {
	if n := len(s.levelChanges); n > 0 {
		return s.levelChanges[n-1].Level
	}
	return 1
}

// CanServe reports whether the state is initialized and has reached [MinServingLevel].
func (s *State) CanServe() bool { return s.Level() >= MinServingLevel }

// atLevel is a feature level at which commands are decoded. Features of later levels are treated as
// unknown, just as older versions treat them, so that all nodes return the same response.
type atLevel uint64

// supports reports whether the kind needs no later feature level than l.
func (l atLevel) supports(kind Kind) bool { return kind.minLevel() <= l }

// minLevel returns the feature level that introduced the kind.
func (k Kind) minLevel() atLevel {
	if k == PutNext {
		return ledgerLevel
	}
	if k == PutKeepTTL || k == Refresh {
		return refreshLevel
	}
	if k == ImportItems {
		return importLevel
	}
	if k == ProcessBatch {
		return batchLevel
	}
	if k == ExpireClients || k == ResetClockMark {
		return operatorLevel
	}
	if k >= Kind(inbox.Release) && k <= Kind(inbox.ResumeAll) {
		return retryLevel
	}
	if k >= Kind(inbox.Stop) && k <= Kind(inbox.RetryCorrected) {
		return stopLevel
	}
	if k >= PutEphemeral && k <= CheckLock {
		return ephemeralLevel
	}
	if k == IncrementWithMin {
		return integerLevel
	}
	if k == SetAccess {
		return accessLevel
	}
	return 1
}

// minLevel returns the feature level that introduced the comparison's relation and target.
func (c *Compare) minLevel() atLevel {
	if c.Relation == LessOrEqual || c.Relation == GreaterOrEqual {
		return ledgerLevel
	}
	if c.Target == TargetInteger {
		return integerLevel
	}
	return 1
}

// Level returns the feature level that the command requires. Do not propose the command while the
// cluster is at a lower level. For a batch, it decodes every call.
func (c *Command) Level() uint64 {
	level := max(c.Kind.minLevel(), callLevel(c.Inbox))
	if c.Kind == ProcessBatch {
		level = max(level, levelOfCalls(c.Calls))
	}
	for _, change := range c.Changes {
		level = max(level, change.Setting.minLevel())
	}
	if slices.ContainsFunc(c.Access, grantsMonitor) {
		level = max(level, monitorLevel)
	}
	for i := range c.Txn.Compares {
		level = max(level, c.Txn.Compares[i].minLevel())
	}
	for _, ops := range [...][]Op{c.Txn.Then, c.Txn.Else} {
		for i := range ops {
			level = max(level, ops[i].Kind.minLevel())
		}
	}
	return uint64(level)
}

// levelOfCalls returns the highest feature level that any encoded call of a batch requires.
func levelOfCalls(calls [][]byte) (level atLevel) {
	for _, encoded := range calls {
		if isLeaseCall(encoded) {
			level = max(level, leaseBatchLevel)
		}
		call, err := DecodeCommand(encoded)
		if err == nil { // Every version rejects any other call in the same way.
			level = max(level, atLevel(call.Level()))
		}
	}
	return level
}
