package client

import (
	"slices"

	"github.com/kvonce/kvonce/client/internal/transfer"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// enumNames holds an export's names for the values of a protocol enum.
type enumNames[E ~int32] []string

func (n enumNames[E]) value(name string) E { return E(max(0, slices.Index(n, name))) }

func (n enumNames[E]) name(value E) string {
	if value < 0 || int(value) >= len(n) {
		return "unknown" // Every import rejects this name.
	}
	return n[value]
}

var (
	itemTypes = enumNames[kvoncev1.InboxItem_Type]{
		kvoncev1.InboxItem_ENTITY: transfer.Entity, kvoncev1.InboxItem_MESSAGE: transfer.Message,
		kvoncev1.InboxItem_DEAD_LETTER: transfer.DeadLetter, kvoncev1.InboxItem_STOP: transfer.Stop,
	}
	itemStates = enumNames[kvoncev1.MessageRecord_State]{
		kvoncev1.MessageRecord_COMPLETED: transfer.Completed, kvoncev1.MessageRecord_STALE: transfer.Stale,
		kvoncev1.MessageRecord_RELEASED: transfer.Released, kvoncev1.MessageRecord_UNCERTAIN: transfer.Uncertain,
		kvoncev1.MessageRecord_DEAD: transfer.Dead,
	}
	itemReasons = enumNames[kvoncev1.DeadLetter_Reason]{
		kvoncev1.DeadLetter_KEY_CONFLICT: transfer.KeyConflict, kvoncev1.DeadLetter_REJECTED: transfer.Rejected,
		kvoncev1.DeadLetter_RESOLVED: transfer.Resolved,
	}
)

func headerOf(consumer string, s *kvoncev1.Spans) transfer.Header {
	return transfer.Header{Store: transfer.Cluster, Consumer: transfer.Text(consumer), RetentionMs: s.GetRetentionMs(),
		ResultRetentionMs: s.GetResultRetentionMs(), EntityRetentionMs: s.GetEntityRetentionMs()}
}

func itemTo(i *transfer.Item) *kvoncev1.InboxItem {
	return &kvoncev1.InboxItem{
		Type: itemTypes.value(i.Type), State: itemStates.value(i.State), Reason: itemReasons.value(i.Reason),
		MessageKey: []byte(i.Key), Fingerprint: i.Fingerprint, AnyFingerprint: i.AnyFingerprint,
		Entity: []byte(i.Entity), Sequence: i.Sequence, CorrelationId: i.CorrelationID, Text: i.Text,
		Result: []byte(i.Result), ResultGone: i.ResultGone, Response: i.Response, CompareFailed: i.CompareFailed,
		Final: i.Final, Attempts: i.Attempts, Failures: i.Failures, LostGrants: i.LostGrants, Crashes: i.Crashes,
		OriginalFingerprint: i.OriginalFingerprint, Deliveries: i.Deliveries,
		Payload: []byte(i.Payload), PayloadBytes: i.PayloadBytes, Retried: i.Retried, NeverSent: i.NeverSent,
		RedrivenAs: []byte(i.RedrivenAs), RedriveKey: i.RedriveKey, ReplacedBy: i.ReplacedBy,
	}
}

func itemOf(m *kvoncev1.InboxItem) transfer.Item {
	return transfer.Item{
		Type: itemTypes.name(m.Type), State: itemStates.name(m.State), Reason: itemReasons.name(m.Reason),
		Key: transfer.Text(m.MessageKey), Fingerprint: m.Fingerprint, AnyFingerprint: m.AnyFingerprint,
		Entity: transfer.Text(m.Entity), Sequence: m.Sequence, CorrelationID: m.CorrelationId, Text: m.Text,
		Result: transfer.Text(m.Result), ResultGone: m.ResultGone, Response: m.Response, CompareFailed: m.CompareFailed,
		Final: m.Final, Attempts: m.Attempts, Failures: m.Failures, LostGrants: m.LostGrants, Crashes: m.Crashes,
		OriginalFingerprint: m.OriginalFingerprint, Deliveries: m.Deliveries,
		Payload: transfer.Text(m.Payload), PayloadBytes: m.PayloadBytes, Retried: m.Retried, NeverSent: m.NeverSent,
		RedrivenAs: transfer.Text(m.RedrivenAs), RedriveKey: m.RedriveKey, ReplacedBy: m.ReplacedBy,
	}
}
