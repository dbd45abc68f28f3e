package service

import (
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// appendItem appends the log's encoding of an item. The state machine validates it.
func appendItem(b []byte, c inbox.ConsumerKey, m *kvoncev1.InboxItem) []byte {
	key := inbox.Key{ConsumerKey: c, Message: string(m.GetMessageKey())}
	switch m.GetType() {
	case kvoncev1.InboxItem_MESSAGE:
		return inbox.Item{Final: m.Final, Record: &inbox.Record{
			Key: key, State: inbox.State(m.State), Fingerprint: string(m.Fingerprint), AnyFingerprint: m.AnyFingerprint,
			Entity: string(m.Entity), Sequence: m.Sequence, Correlation: m.CorrelationId, LastError: m.Text,
			Result: m.Result, ResultGone: m.ResultGone, Response: m.Response,
			Succeeded: m.State == kvoncev1.MessageRecord_COMPLETED && !m.CompareFailed,
			Attempts:  m.Attempts, Failures: m.Failures, LostGrants: m.LostGrants, Crashes: m.Crashes,
		}}.Append(b)
	case kvoncev1.InboxItem_DEAD_LETTER:
		return inbox.Item{Letter: &inbox.DeadLetter{
			Key: key, Fingerprint: string(m.Fingerprint), Original: string(m.OriginalFingerprint),
			Reason: inbox.Reason(m.Reason), Text: m.Text, Correlation: m.CorrelationId, Count: m.Deliveries,
			Payload: m.Payload, PayloadBytes: m.PayloadBytes, Retried: m.Retried, NeverSent: m.NeverSent,
			Redriven: string(m.RedrivenAs), Redrive: m.RedriveKey, ReplacedBy: string(m.ReplacedBy),
		}}.Append(b)
	case kvoncev1.InboxItem_STOP:
		return inbox.Item{Stop: &inbox.StopRecord{Key: key, Reason: m.Text}}.Append(b)
	case kvoncev1.InboxItem_ENTITY:
		entity := inbox.Entity{ConsumerKey: c, Entity: string(m.Entity), Sequence: m.Sequence, Message: key.Message}
		return inbox.Item{Entity: &entity}.Append(b)
	}
	return b
}

func itemTo(item inbox.Item) *kvoncev1.InboxItem {
	if r := item.Record; r != nil {
		return &kvoncev1.InboxItem{
			Type: kvoncev1.InboxItem_MESSAGE, MessageKey: []byte(r.Message), State: kvoncev1.MessageRecord_State(r.State),
			Fingerprint: []byte(r.Fingerprint), AnyFingerprint: r.AnyFingerprint, Final: item.Final,
			Entity: []byte(r.Entity), Sequence: r.Sequence, CorrelationId: r.Correlation, Text: r.LastError,
			Result: r.Result, ResultGone: r.ResultGone, Response: r.Response,
			CompareFailed: r.State == inbox.Completed && !r.Succeeded,
			Attempts:      r.Attempts, Failures: r.Failures, LostGrants: r.LostGrants, Crashes: r.Crashes,
		}
	}
	if d := item.Letter; d != nil {
		return &kvoncev1.InboxItem{
			Type: kvoncev1.InboxItem_DEAD_LETTER, MessageKey: []byte(d.Message),
			Fingerprint: []byte(d.Fingerprint), OriginalFingerprint: []byte(d.Original),
			Reason: kvoncev1.DeadLetter_Reason(d.Reason), Text: d.Text, CorrelationId: d.Correlation, Deliveries: d.Count,
			Payload: d.Payload, PayloadBytes: d.PayloadBytes, Retried: d.Retried, NeverSent: d.NeverSent,
			RedrivenAs: []byte(d.Redriven), RedriveKey: d.Redrive, ReplacedBy: []byte(d.ReplacedBy),
		}
	}
	if s := item.Stop; s != nil {
		return &kvoncev1.InboxItem{Type: kvoncev1.InboxItem_STOP, MessageKey: []byte(s.Message), Text: s.Reason}
	}
	e := item.Entity
	return &kvoncev1.InboxItem{Type: kvoncev1.InboxItem_ENTITY, MessageKey: []byte(e.Message),
		Entity: []byte(e.Entity), Sequence: e.Sequence}
}
