package kvjson

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/wire/jsonsyntax"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// calls maps the name of each inbox call to the parser for its body.
var calls = map[string]func(*fields) *kvoncev1.InboxCall{
	"process": readProcess, "begin": readBegin, "extend": readExtend, "complete": readComplete, "abandon": readAbandon,
	"release": readRelease, "consumer": readRetention,
	"resolve": conditional(readResolve), "redrive": conditional(readRedrive), "discard": conditional(readDiscard),
	"retry": conditional(readRetry), "stop": conditional(readStop), "unstop": conditional(readUnstop),
}

// ParseCall parses the body of the named inbox call, such as "process". The body holds everything
// except the consumer and the message key. An error names the invalid field and what was expected.
//
// A blank body is an error even if every field is optional. It usually comes from an unset
// variable, and would use up a message's key or drop a verdict's condition.
func ParseCall(name string, b []byte) (*kvoncev1.InboxCall, error) {
	parse, ok := calls[name]
	if !ok {
		return nil, fmt.Errorf("unknown inbox call %q", name)
	}
	if !jsonsyntax.IsBlank(b) {
		return read(b, object(parse))
	}
	_, missing := read([]byte("{}"), object(parse))
	return nil, cmp.Or(missing, errors.New("input is empty; to send no fields, send {}"))
}

// ParseBatch parses the body of a batch. It stops at the first message above the limit.
func ParseBatch(b []byte) ([]*kvoncev1.BatchMessage, error) {
	count := 0
	readMessage := func(f *fields) *kvoncev1.BatchMessage {
		if count++; count > inboxlimits.BatchMessages {
			f.fail("exceeds the limit of %d messages; split the batch", inboxlimits.BatchMessages)
		}
		return &kvoncev1.BatchMessage{MessageKey: requiredBytes(f, "key"), Process: readProcess(f).GetProcess()}
	}
	return read(b, object(func(f *fields) []*kvoncev1.BatchMessage {
		messages := required(f, "messages", list(object(readMessage)))
		if len(messages) == 0 {
			f.missing = "at least one message in messages"
		}
		return messages
	}))
}

// conditional extends the parser of an operator's verdict with the optional field if_version.
func conditional(parse func(*fields) *kvoncev1.InboxCall) func(*fields) *kvoncev1.InboxCall {
	return func(f *fields) *kvoncev1.InboxCall {
		call := parse(f)
		if version := optional(f, "if_version", "", nonEmpty); version != "" {
			call.RequireVersion(version)
		}
		return call
	}
}

func payload(body []byte) (content []byte, size uint64) { return body, uint64(len(body)) }

// readDelivery parses the fields that describe a delivery. As in the Go client, the fingerprint
// defaults to the SHA-256 hash of the body.
func readDelivery(f *fields) *kvoncev1.Delivery {
	body := optionalBytes(f, "body")
	d := &kvoncev1.Delivery{Fingerprint: optional(f, "fingerprint", nil, hexBytes), CorrelationId: optional(f, "correlation_id", "", text)}
	if len(d.GetFingerprint()) == 0 {
		sum := sha256.Sum256(body)
		d.Fingerprint = sum[:]
	}
	// Require both fields. Otherwise a missing entity would silently make the message unordered,
	// and a missing sequence would silently become 0.
	if f.has("entity", "entity_base64", "sequence") {
		d.Entity, d.Sequence = requiredBytes(f, "entity"), required(f, "sequence", unsigned)
	}
	d.Payload, d.PayloadBytes = payload(body)
	return d
}

func readProcess(f *fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{Delivery: readDelivery(f),
		Txn: optionalTxn(f), Result: optionalBytes(f, "result"), RecordFailed: optional(f, "record_failed", false, flag)}}}
}

func readComplete(f *fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Complete{Complete: &kvoncev1.Complete{Fence: required(f, "fence", unsigned),
		Txn: optionalTxn(f), Result: optionalBytes(f, "result"), RecordFailed: optional(f, "record_failed", false, flag)}}}
}

// optionalTxn parses the optional transaction that is applied atomically when the message is marked
// as processed.
func optionalTxn(f *fields) *kvoncev1.Txn {
	return optional(f, "txn", &kvoncev1.Txn{}, object(readTxn))
}

func readBegin(f *fields) *kvoncev1.InboxCall {
	b := &kvoncev1.Begin{Delivery: readDelivery(f), LeaseMs: optional(f, "lease_ms", 0, unsigned), External: optional(f, "external", false, flag)}
	b.Alone = optional(f, "alone", false, flag)
	owner := sha256.Sum256([]byte(required(f, "owner", nonEmpty)))
	b.Owner = owner[:16]
	// Require both fields, because an omitted span_ms would mean that the downstream system does
	// not deduplicate.
	if b.GetExternal() || f.has("span_ms") {
		b.External, b.SpanMs = required(f, "external", flag), required(f, "span_ms", unsigned)
	}
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{Begin: b}}
}

func readExtend(f *fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Extend{Extend: &kvoncev1.Extend{
		Fence: required(f, "fence", unsigned), LeaseMs: optional(f, "lease_ms", 0, unsigned)}}}
}

func readAbandon(f *fields) *kvoncev1.InboxCall {
	a := &kvoncev1.Abandon{Fence: required(f, "fence", unsigned), NotSent: optional(f, "not_sent", false, flag),
		GiveUp: optional(f, "give_up", false, flag), Reason: optional(f, "reason", "", text)}
	a.Payload, a.PayloadBytes = payload(optionalBytes(f, "body"))
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Abandon{Abandon: a}}
}

func readRelease(f *fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Release{Release: &kvoncev1.Release{
		Fence: required(f, "fence", unsigned), Reason: optional(f, "reason", "", text)}}}
}

func readRetry(f *fields) *kvoncev1.InboxCall {
	fingerprint := required(f, "fingerprint", hexBytes)
	if corrected := optional(f, "new_fingerprint", nil, nonEmptyHex); corrected != nil {
		return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_RetryCorrected{
			RetryCorrected: &kvoncev1.RetryCorrected{Fingerprint: fingerprint, NewFingerprint: corrected}}}
	}
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Retry{Retry: &kvoncev1.Retry{Fingerprint: fingerprint}}}
}

func nonEmptyHex(v value) []byte {
	nonEmpty(v)
	return hexBytes(v)
}

func readStop(f *fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Stop{Stop: &kvoncev1.Stop{Reason: optional(f, "reason", "", text)}}}
}

func readUnstop(*fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Unstop{Unstop: &kvoncev1.Unstop{}}}
}

var verdicts = map[string]kvoncev1.Resolve_Verdict{"applied": kvoncev1.Resolve_WAS_APPLIED,
	"not_applied": kvoncev1.Resolve_WAS_NOT_APPLIED, "dead": kvoncev1.Resolve_GIVEN_UP}

func readResolve(f *fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Resolve{Resolve: &kvoncev1.Resolve{
		Verdict: required(f, "verdict", enum(verdicts)), Result: optionalBytes(f, "result"), Reason: optional(f, "reason", "", text)}}}
}

func readRedrive(f *fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Redrive{Redrive: &kvoncev1.Redrive{
		Fingerprint: required(f, "fingerprint", hexBytes), NewMessageKey: requiredBytes(f, "as"), RedriveKey: required(f, "request_key", text)}}}
}

func readDiscard(f *fields) *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Discard{Discard: &kvoncev1.Discard{Fingerprint: required(f, "fingerprint", hexBytes)}}}
}

// readRetention parses a consumer's retention settings. A value that is 0 or omitted selects the
// cluster default.
func readRetention(f *fields) *kvoncev1.InboxCall {
	s := &kvoncev1.Spans{RetentionMs: optional(f, "retention_ms", 0, unsigned), ResultRetentionMs: optional(f, "result_retention_ms", 0, unsigned),
		RedeliveryHorizonMs: optional(f, "redelivery_horizon_ms", 0, unsigned), EntityRetentionMs: optional(f, "entity_retention_ms", 0, unsigned)}
	if len(f.present) == 0 {
		f.missing = "one of " + strings.Join(f.known, ", ")
	}
	return &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_SetConsumer{SetConsumer: &kvoncev1.SetConsumer{Spans: s}}}
}
