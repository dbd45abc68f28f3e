// Package kvjson implements the JSON format shared by kvclient and the HTTP API. It renders keys
// and messages, and parses transactions and inbox calls. Bytes that are not valid UTF-8 are
// base64-encoded in a field whose name ends in _base64.
package kvjson

import (
	"encoding/base64"
	"encoding/hex"
	"strconv"
	"unicode/utf8"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Object is a JSON object.
type Object map[string]any

// Bytes adds a byte string as text. If b is not valid UTF-8, it is base64-encoded and the field
// name gets the suffix _base64.
func (o Object) Bytes(name string, b []byte) {
	if utf8.Valid(b) {
		o[name] = string(b)
		return
	}
	o[name+"_base64"] = base64.StdEncoding.EncodeToString(b)
}

// KeyValue renders a key and its metadata, and optionally its value.
func KeyValue(kv *kvoncev1.KeyValue, withValue bool) Object {
	o := Object{"create_revision": kv.GetCreateRevision(), "mod_revision": kv.GetModRevision(), "version": kv.GetVersion()}
	o.Bytes("key", kv.GetKey())
	if withValue {
		o.Bytes("value", kv.GetValue())
	}
	if ttl := kv.GetTtlMs(); ttl > 0 {
		o["ttl_ms"] = ttl
	}
	if kv.GetEphemeral() {
		o["ephemeral"] = true
	}
	return o
}

// OpResult renders the result of one operation in a transaction.
func OpResult(r *kvoncev1.OpResult) Object {
	o := Object{"deleted": r.GetDeleted(), "number": r.GetNumber(), "length": r.GetLength()}
	if r.GetPrevious() != nil {
		o["previous"] = KeyValue(r.GetPrevious(), true)
	}
	if len(r.GetKey()) > 0 {
		o.Bytes("key", r.GetKey())
	}
	return o
}

// Status renders the status that a node reports.
func Status(r *kvoncev1.StatusResponse) Object {
	o := Object{"node": r.GetNodeId(), "role": r.GetRole(), "leader": r.GetLeader().GetNodeId(), "ready": r.GetReady(),
		"term": r.GetTerm(), "commit_index": r.GetCommitIndex(), "applied_index": r.GetAppliedIndex(),
		"clients": r.GetClients(), "replayed": r.GetReplayed(), "digest": r.GetDigest(), "cluster_time_ms": r.GetClusterTimeMs(),
		"version": r.GetVersion(), "cluster_name": r.GetClusterName(), "cluster_id": hex.EncodeToString(r.GetIncarnation()),
		"keys": r.GetKeys(), "revision": r.GetRevision(), "feature_level": r.GetFeatureLevel(),
		"plain_text_exposed": r.GetPlainTextExposed(), "open_to_all": r.GetOpenToAll(), "leaderless": r.GetLeaderless(),
		"digest_alarm": r.GetDigestAlarm(), "clock_alarm": r.GetClockAlarm(),
		"conflicting_cluster": r.GetConflictingCluster(), "warnings": Warnings(r), "storage": Storage(r)}
	o.ContinuousBackup(r.GetContinuousBackup())
	return o
}

// ContinuousBackup adds the status of a node's continuous backup, unless b is nil.
func (o Object) ContinuousBackup(b *kvoncev1.ContinuousBackup) {
	if b == nil {
		return
	}
	o["continuous_backup"] = Object{"location": b.GetLocation(), "encrypted": b.GetEncrypted(), "state": b.GetState(),
		"lag_ms": b.GetLagMs(), "shipped_index": b.GetShippedIndex(), "base_index": b.GetBaseIndex(),
		"base_unix_ms": b.GetBaseUnixMs(), "writing_base": b.GetWritingBase(), "error": b.GetError(),
		"uploaded_bytes": b.GetUploadedBytes(), "failures": b.GetFailures(), "oldest_unix_ms": b.GetOldestUnixMs()}
}

// Storage renders a node's disk usage. Values that the node does not report are 0.
func Storage(r *kvoncev1.StatusResponse) Object {
	s := r.GetStorage()
	return Object{"disk_free_bytes": s.GetDiskFreeBytes(), "disk_total_bytes": s.GetDiskTotalBytes(),
		"archive_disk_bytes": s.GetArchiveDiskBytes(), "archive_records": s.GetArchiveRecords()}
}

// Member renders a cluster member.
func Member(m *kvoncev1.Member) Object {
	return Object{"id": m.GetId(), "voter": m.GetVoter(), "raft": m.GetRaftAddress(), "client": m.GetClientAddress(),
		"http": m.GetHttpAddress(), "version": m.GetVersion(), "feature_level": m.GetFeatureLevel()}
}

// Client renders a registered client. The client ID is rendered as a string, because JSON parsers
// round large numbers.
func Client(c *kvoncev1.ClientInfo) Object {
	return Object{"id": strconv.FormatUint(c.GetId(), 10), "name": c.GetName(), "ttl_ms": c.GetTtlMs(), "idle_ms": c.GetIdleMs(),
		"first_outstanding": c.GetFirstOutstanding(), "answers": c.GetAnswers(), "answer_bytes": c.GetAnswerBytes(),
		"ordered": c.GetOrdered(), "user": c.GetUser()}
}
