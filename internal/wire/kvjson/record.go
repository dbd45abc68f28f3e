package kvjson

import (
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Result renders the result of a transaction.
func Result(r *kvoncev1.CommandResult) Object {
	ops := make([]Object, 0, len(r.GetOps()))
	for _, o := range r.GetOps() {
		ops = append(ops, OpResult(o))
	}
	return Object{"succeeded": r.GetSucceeded(), "ops": ops, "revision": r.GetRevision()}
}

// TxnResult is like Result, but also describes the queue of each lock that the transaction joined.
func TxnResult(t *kvoncev1.Txn, r *kvoncev1.CommandResult) Object {
	branch := t.GetThenOps()
	if !r.GetSucceeded() {
		branch = t.GetElseOps()
	}
	o := Result(r)
	ops := o["ops"].([]Object)
	for i, result := range r.GetOps()[:min(len(ops), len(branch))] {
		if join := branch[i].GetJoinLock(); join != nil {
			ahead := []string{}
			for _, kv := range result.GetKvs() {
				ahead = append(ahead, string(kv.GetKey()))
			}
			ops[i]["key"] = fmt.Sprintf("%s#%020d", join.GetName(), result.GetNumber())
			ops[i]["ahead"], ops[i]["more"] = ahead, result.GetMore()
		}
	}
	return o
}

// Decision renders the result of an inbox call. Durations are relative to the given cluster time.
func Decision(r *kvoncev1.CommandResult, now uint64) Object {
	i := r.GetInbox()
	o := Object{"status": lower(i.GetStatus())}
	switch i.GetStatus() {
	case kvoncev1.InboxResult_PROCESSED, kvoncev1.InboxResult_DUPLICATE, kvoncev1.InboxResult_DUPLICATE_RESULT_GONE:
		o["duplicate"] = i.GetStatus() != kvoncev1.InboxResult_PROCESSED
		o["result_gone"] = i.GetStatus() == kvoncev1.InboxResult_DUPLICATE_RESULT_GONE
		o["txn"] = Result(r)
		o.Bytes("result", i.GetResult())
		if i.GetResolved() {
			o["resolved"] = true
		}
	case kvoncev1.InboxResult_GRANTED:
		o["fence"], o["attempts"], o["lease_ms"] = i.GetFence(), i.GetAttempts(), between(now, i.GetUntilMs())
		o["downstream_key"] = i.GetDownstreamKey()
		addCrashes(o, i.GetLostGrants(), i.GetCrashes())
		addFailures(o, i)
	case kvoncev1.InboxResult_ABANDONED:
		addFailures(o, i)
	case kvoncev1.InboxResult_CHANGED:
		if i.GetPayloadBytes() > 0 { // the call returned a dead letter's payload
			o["payload_bytes"] = i.GetPayloadBytes()
			o.Bytes("payload", i.GetPayload())
		}
	}
	return o
}

// addFailures adds the failure information of an inbox result to o. It omits zero values.
func addFailures(o Object, i *kvoncev1.InboxResult) {
	if i.GetFailures() > 0 {
		o["failures"] = i.GetFailures()
	}
	if i.GetMaybeSent() {
		o["maybe_sent"] = true
	}
}

// addCrashes adds the counts of lost grants and crashes to o, unless no grant was lost.
func addCrashes(o Object, lostGrants, crashes uint64) {
	if lostGrants > 0 {
		o["lost_grants"], o["crashes"] = lostGrants, crashes
	}
}

// addVersion adds a version to o, unless it is empty.
func addVersion(o Object, version string) {
	if version != "" {
		o["version"] = version
	}
}

// lower returns the name of an enum value in lower case.
func lower(v interface{ String() string }) string { return strings.ToLower(v.String()) }

// between returns the milliseconds from one cluster time to another, or 0 if the second time is
// before the first.
func between(from, to uint64) uint64 { return to - min(from, to) }

// Message renders an inbox record. Durations are relative to the given cluster time.
func Message(m *kvoncev1.MessageRecord, now uint64) Object {
	o := Object{
		"state": lower(m.GetState()), "age_ms": between(m.GetSinceMs(), now), "known_ms": between(m.GetCreatedMs(), now),
		"lease_ms": between(now, m.GetLeaseUntilMs()), "attempts": m.GetAttempts(), "fence": m.GetFence(), "external": m.GetExternal(),
		"downstream_key": m.GetDownstreamKey(), "correlation_id": m.GetCorrelationId(), "fingerprint": hex.EncodeToString(m.GetFingerprint()),
		"sequence": m.GetSequence(), "result_gone": m.GetResultGone(),
		"failures": m.GetFailures(), "last_error": m.GetLastError(), "maybe_sent": m.GetMaybeSent(),
	}
	if m.GetState() == kvoncev1.MessageRecord_STATE_UNSPECIFIED {
		o["state"] = "unrecorded"
	}
	if m.GetStopped() {
		o["stopped"], o["stop_reason"] = true, m.GetStopReason()
	}
	if m.GetCompareFailed() {
		o["compare_failed"] = true
	}
	addCrashes(o, m.GetLostGrants(), m.GetCrashes())
	addVersion(o, m.GetVersion())
	o.unixMs("since", m.GetSinceUnixMs())
	o.unixMs("created_at", m.GetCreatedUnixMs())
	o.unixMs("stopped_at", m.GetStoppedUnixMs())
	o.Bytes("key", m.GetMessageKey())
	o.Bytes("entity", m.GetEntity())
	o.Bytes("result", m.GetResult())
	return o
}

// DeadLetter renders a dead letter, optionally with its payload. Durations are relative to the
// given cluster time.
func DeadLetter(d *kvoncev1.DeadLetter, now uint64, withPayload bool) Object {
	o := Object{
		"fingerprint": hex.EncodeToString(d.GetFingerprint()), "original_fingerprint": hex.EncodeToString(d.GetOriginalFingerprint()),
		"reason": lower(d.GetReason()), "text": d.GetText(), "correlation_id": d.GetCorrelationId(), "count": d.GetCount(),
		"first_ms": between(d.GetFirstMs(), now), "last_ms": between(d.GetLastMs(), now), "payload_bytes": d.GetPayloadBytes(),
		"retried": d.GetRetried(), "downstream_key": d.GetDownstreamKey(),
	}
	if len(d.GetReplacedBy()) > 0 {
		o["replaced_by"] = hex.EncodeToString(d.GetReplacedBy())
	}
	if d.GetNeverSent() {
		o["never_sent"] = true
	}
	addVersion(o, d.GetVersion())
	o.unixMs("first_at", d.GetFirstUnixMs())
	o.unixMs("last_at", d.GetLastUnixMs())
	o.Bytes("key", d.GetMessageKey())
	o.Bytes("redriven_as", d.GetRedrivenAs())
	if withPayload {
		o.Bytes("payload", d.GetPayload())
	}
	return o
}

// Consumer renders a consumer's retention settings and record counts.
func Consumer(c *kvoncev1.Consumer) Object {
	s := c.GetSpans()
	o := Object{"declared": c.GetDeclared(), "retention_ms": s.GetRetentionMs(), "result_retention_ms": s.GetResultRetentionMs(),
		"redelivery_horizon_ms": s.GetRedeliveryHorizonMs(), "entity_retention_ms": s.GetEntityRetentionMs(), "paused": c.GetPaused()}
	o.Bytes("name", c.GetName())
	if n := c.GetCounts(); n != nil {
		o["counts"] = Object{"records": n.GetRecords(), "bytes": n.GetBytes(), "in_progress": n.GetInProgress(),
			"released": n.GetReleased(), "uncertain": n.GetUncertain(), "dead_letters": n.GetDeadLetters(),
			"stopped": n.GetStopped()}
	}
	return o
}

// InboxStats renders the inbox totals for all consumers.
func InboxStats(s *kvoncev1.InboxStats) Object {
	return Object{"records": s.GetRecords(), "in_progress": s.GetInProgress(), "completed": s.GetCompleted(), "released": s.GetReleased(),
		"uncertain": s.GetUncertain(), "stale": s.GetStale(), "dead": s.GetDead(), "dead_letters": s.GetDeadLetters(),
		"consumers": s.GetConsumers(), "entities": s.GetEntities(), "bytes": s.GetBytes(), "stopped": s.GetStopped()}
}
