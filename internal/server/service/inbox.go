package service

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// inboxCallOf converts an inbox call from its wire form. The consumer is always in the user scope,
// so a client cannot reach the nodes' internal consumers under any name.
func inboxCallOf(m *kvoncev1.InboxCall) (fsm.Command, error) {
	return inboxCallInto(new(inbox.Call), m)
}

// inboxCallInto is like inboxCallOf, but the command refers to x, so that a batch can reuse it.
func inboxCallInto(x *inbox.Call, m *kvoncev1.InboxCall) (c fsm.Command, err error) {
	*x = inbox.Call{Key: inbox.Key{ConsumerKey: consumerOf(m.GetConsumer()), Message: string(m.GetMessageKey())}}
	var txn *kvoncev1.Txn
	switch k := m.GetKind().(type) {
	case *kvoncev1.InboxCall_Process:
		x.Kind, txn = inbox.Process, k.Process.GetTxn()
		x.Result, x.RecordFailed = k.Process.GetResult(), k.Process.GetRecordFailed()
		x.ElseBranch = k.Process.GetElseBranch()
		setDelivery(x, k.Process.GetDelivery())
	case *kvoncev1.InboxCall_Begin:
		err = beginOf(x, k.Begin)
	case *kvoncev1.InboxCall_Extend:
		x.Kind, x.Fence, x.Lease = inbox.Extend, k.Extend.GetFence(), k.Extend.GetLeaseMs()
	case *kvoncev1.InboxCall_Complete:
		x.Kind, txn = inbox.Complete, k.Complete.GetTxn()
		x.Fence, x.Result, x.RecordFailed = k.Complete.GetFence(), k.Complete.GetResult(), k.Complete.GetRecordFailed()
		x.ElseBranch, x.SequenceUnset = k.Complete.GetElseBranch(), k.Complete.GetSequenceUnset()
	case *kvoncev1.InboxCall_Abandon:
		abandonOf(x, k.Abandon)
	case *kvoncev1.InboxCall_Release:
		x.Kind, x.Fence, x.Reason = inbox.Release, k.Release.GetFence(), k.Release.GetReason()
	case *kvoncev1.InboxCall_IfVersion:
		if x.IfVersion = k.IfVersion.GetVersion(); x.IfVersion == "" {
			return c, invalid("if_version", "is empty")
		}
		if k.IfVersion.GetKind() == nil {
			return c, missingOrUnknownKind("the call in if_version", k.IfVersion)
		}
		err = operatorCallOf(x, m.Unconditional())
	default:
		err = operatorCallOf(x, m)
	}
	if err != nil {
		return c, err
	}
	if p := x.Check(); p != nil {
		return c, invalidCall(x, p)
	}
	c = fsm.Command{Kind: fsm.Kind(x.Kind), Inbox: x}
	if x.Kind.HasTxn() {
		c.Txn, err = txnOf(txn)
	}
	return c, err
}

func invalidCall(x *inbox.Call, p *inbox.Problem) error {
	keys := map[string]string{"consumer": x.Name, "message_key": x.Message, "new_message_key": x.NewMessage, "entity": x.Entity}
	if key := keys[p.Detail]; p.Limit > 0 && uint64(len(key)) > p.Limit {
		return &keyTooLongError{p.Detail, len(key), p.Limit}
	}
	if p.Detail == "new_message_key" && x.NewMessage != "" {
		return invalid(p.Detail, "must differ from the dead letter's message key")
	}
	if p.Detail == "new_fingerprint" && p.Limit == 0 {
		return invalid(p.Detail, "must be set and differ from the dead letter's fingerprint")
	}
	if p.Limit > 0 {
		return invalid(p.Detail, "is missing or out of range: the limit is %d", p.Limit)
	}
	return invalid(p.Detail, "is missing or not valid for this operation")
}

func consumerOf(name []byte) inbox.ConsumerKey {
	return inbox.ConsumerKey{Scope: inbox.ScopeUser, Name: string(name)}
}

func setDelivery(x *inbox.Call, m *kvoncev1.Delivery) {
	x.Fingerprint, x.Correlation = string(m.GetFingerprint()), m.GetCorrelationId()
	x.Entity, x.Sequence, x.SequenceUnset = string(m.GetEntity()), m.GetSequence(), m.GetSequenceUnset()
	x.Payload, x.PayloadBytes = m.GetPayload(), max(m.GetPayloadBytes(), uint64(len(m.GetPayload())))
}

func beginOf(x *inbox.Call, m *kvoncev1.Begin) error {
	if len(m.GetOwner()) != len(x.Owner) {
		return invalid("owner", "has %d bytes, must have %d", len(m.GetOwner()), len(x.Owner))
	}
	x.Kind, x.Owner = inbox.Begin, [16]byte(m.GetOwner())
	x.Lease, x.External, x.IdempotencyWindow, x.Alone = m.GetLeaseMs(), m.GetExternal(), m.GetSpanMs(), m.GetAlone()
	setDelivery(x, m.GetDelivery())
	return nil
}

func abandonOf(x *inbox.Call, m *kvoncev1.Abandon) {
	x.Kind, x.Fence, x.NotSent, x.GiveUp, x.Reason = inbox.Abandon, m.GetFence(), m.GetNotSent(), m.GetGiveUp(), m.GetReason()
	x.Payload, x.PayloadBytes = m.GetPayload(), max(m.GetPayloadBytes(), uint64(len(m.GetPayload())))
}

// operatorCallOf converts the inbox calls that operators make.
func operatorCallOf(x *inbox.Call, m *kvoncev1.InboxCall) error {
	switch k := m.GetKind().(type) {
	case *kvoncev1.InboxCall_Resolve:
		if err := checkEnum("verdict", k.Resolve.GetVerdict()); err != nil {
			return err
		}
		// A test checks that the enum values match.
		x.Kind, x.Verdict = inbox.Resolve, inbox.Verdict(k.Resolve.GetVerdict())
		x.Result, x.Reason = k.Resolve.GetResult(), k.Resolve.GetReason()
	case *kvoncev1.InboxCall_SetConsumer:
		x.Kind = inbox.SetConsumer
		if s := k.SetConsumer.GetSpans(); s != nil {
			x.Declared = true
			x.Periods = inbox.RetentionPeriods{Retention: s.GetRetentionMs(), ResultRetention: s.GetResultRetentionMs(),
				Horizon: s.GetRedeliveryHorizonMs(), EntityRetention: s.GetEntityRetentionMs()}
		}
	case *kvoncev1.InboxCall_Redrive:
		x.Kind, x.Fingerprint = inbox.Redrive, string(k.Redrive.GetFingerprint())
		x.NewMessage, x.RedriveKey = string(k.Redrive.GetNewMessageKey()), k.Redrive.GetRedriveKey()
	case *kvoncev1.InboxCall_Discard:
		x.Kind, x.Fingerprint = inbox.Discard, string(k.Discard.GetFingerprint())
	case *kvoncev1.InboxCall_Retry:
		x.Kind, x.Fingerprint = inbox.Retry, string(k.Retry.GetFingerprint())
	case *kvoncev1.InboxCall_RetryCorrected:
		x.Kind, x.Fingerprint = inbox.RetryCorrected, string(k.RetryCorrected.GetFingerprint())
		x.NewFingerprint = string(k.RetryCorrected.GetNewFingerprint())
	case *kvoncev1.InboxCall_Stop:
		x.Kind, x.Reason = inbox.Stop, k.Stop.GetReason()
	case *kvoncev1.InboxCall_Unstop:
		x.Kind = inbox.Unstop
	case *kvoncev1.InboxCall_Pause:
		x.Kind = inbox.Pause
		if k.Pause.GetAll() {
			x.Kind = inbox.PauseAll
		}
	case *kvoncev1.InboxCall_Resume:
		x.Kind = inbox.Resume
		if k.Resume.GetAll() {
			x.Kind = inbox.ResumeAll
		}
	case *kvoncev1.InboxCall_Attach:
		x.Kind, x.Fingerprint = inbox.Attach, string(k.Attach.GetFingerprint())
		x.Payload, x.PayloadBytes = k.Attach.GetPayload(), max(k.Attach.GetPayloadBytes(), uint64(len(k.Attach.GetPayload())))
	default:
		return missingOrUnknownKind("inbox call", m)
	}
	return nil
}

func inboxResultTo(a *inbox.Response) *kvoncev1.InboxResult {
	if a == nil {
		return nil
	}
	return &kvoncev1.InboxResult{Status: kvoncev1.InboxResult_Status(a.Status), Fence: a.Fence, UntilMs: a.Until, Attempts: a.Attempts,
		SinceMs: a.Since, Result: a.Result, DownstreamKey: a.Downstream, WantsPayload: a.WantsPayload, Payload: a.Payload, PayloadBytes: a.PayloadBytes,
		Failures: a.Failures, MaybeSent: a.MaybeSent, SameSequence: a.SameSequence,
		LostGrants: a.LostGrants, Crashes: a.Crashes, Stopped: a.Stopped, Resolved: a.Resolved}
}

// addClusterLimits adds the feature level and the payload limit to an inbox result, because the
// worker's next call must respect them. Workers cannot look up these values, because they may lack
// permission to read the status or the settings. Without the level, the Go client of 0.11.0 would
// stop batching leases.
func (h *requestHandler) addClusterLimits(r *kvoncev1.InboxResult) {
	if r == nil {
		return
	}
	view, status := h.replica.View(), r.GetStatus()
	r.FeatureLevel = uint32(view.Level())
	if status == kvoncev1.InboxResult_GRANTED || status == kvoncev1.InboxResult_COMPARE_FAILED || r.GetWantsPayload() {
		r.PayloadLimit = new(view.Settings()[fsm.InboxPayloadBytes])
	}
}

// inboxView runs an inbox query against a state.
func inboxView(view *fsm.State, m *kvoncev1.InboxRead) (out *kvoncev1.InboxView, more bool, err error) {
	if err := checkFilter(m); err != nil {
		return nil, false, err
	}
	out = &kvoncev1.InboxView{}
	consumer, box := consumerOf(m.GetConsumer()), view.Inbox()
	switch k := m.GetKind().(type) {
	case *kvoncev1.InboxRead_Message:
		getMessage(box, inbox.Key{ConsumerKey: consumer, Message: string(k.Message.GetMessageKey())}, out)
	case *kvoncev1.InboxRead_Stopped:
		out.Stopped, more = listStopped(box, consumer, k.Stopped)
	case *kvoncev1.InboxRead_Messages:
		more = newScan(view, filterOf(m)).messages(consumer, k.Messages, out)
	case *kvoncev1.InboxRead_DeadLetters:
		more = newScan(view, filterOf(m)).deadLetters(consumer, k.DeadLetters, out)
	case *kvoncev1.InboxRead_Consumers:
		out.Consumers, more = listConsumers(box, consumer, k.Consumers)
		out.AllPaused, out.FeatureLevel = box.AllPaused(), uint32(view.Level())
	case *kvoncev1.InboxRead_Export:
		out.Export, err = exportPage(view, consumer, k.Export)
	case *kvoncev1.InboxRead_CheckImport:
		out.ImportCheck, err = checkImport(view, consumer, k.CheckImport)
	case *kvoncev1.InboxRead_Stats:
		out.Stats, out.AllPaused = statsTo(box.Stats()), box.AllPaused()
	default:
		return nil, false, missingOrUnknownKind("inbox read", m)
	}
	addStops(view, consumer, out)
	addWallTimes(view, out)
	return out, more, err
}

func listConsumers(box *inbox.Inbox, c inbox.ConsumerKey, m *kvoncev1.ListConsumers) ([]*kvoncev1.Consumer, bool) {
	return page(m.GetLimit(), func(add func(*kvoncev1.Consumer) bool) {
		if !m.GetOnly() {
			box.Consumers(c, func(x *inbox.Consumer) bool { return add(consumerTo(box, x)) })
		} else if x, ok := box.Consumer(c); ok {
			add(consumerTo(box, x))
		}
	})
}

func messageTo(r *inbox.Record) *kvoncev1.MessageRecord {
	out := &kvoncev1.MessageRecord{MessageKey: []byte(r.Message), State: kvoncev1.MessageRecord_State(r.State), Fingerprint: []byte(r.Fingerprint),
		Fence: r.Fence, Attempts: r.Attempts, SinceMs: r.Since, CreatedMs: r.Created, LeaseUntilMs: r.Lease, External: r.External,
		Entity: []byte(r.Entity), Sequence: r.Sequence, CorrelationId: r.Correlation, Result: r.Result, ResultGone: r.ResultGone,
		Failures: r.Failures, LastError: r.LastError, MaybeSent: r.EffectUnknown(),
		LostGrants: r.LostGrants, Crashes: r.Crashes, Version: inbox.MessageVersion(r, nil),
		CompareFailed: r.State == inbox.Completed && !r.Succeeded}
	if r.External {
		out.DownstreamKey = r.Key.Downstream()
	}
	return out
}

func deadLetterTo(d *inbox.DeadLetter, payload bool) *kvoncev1.DeadLetter {
	out := &kvoncev1.DeadLetter{MessageKey: []byte(d.Message), Fingerprint: []byte(d.Fingerprint), OriginalFingerprint: []byte(d.Original),
		Reason: kvoncev1.DeadLetter_Reason(d.Reason), Text: d.Text, CorrelationId: d.Correlation, Count: d.Count,
		FirstMs: d.First, LastMs: d.Last, PayloadBytes: d.PayloadBytes, RedrivenAs: []byte(d.Redriven), Retried: d.Retried,
		ReplacedBy: []byte(d.ReplacedBy), NeverSent: d.NeverSent, Version: d.Version()}
	out.DownstreamKey = d.Key.Downstream()
	if payload {
		out.Payload = d.Payload
	}
	return out
}

func consumerTo(box *inbox.Inbox, c *inbox.Consumer) *kvoncev1.Consumer {
	return &kvoncev1.Consumer{Name: []byte(c.Name), Declared: c.Declared, Spans: &kvoncev1.Spans{RetentionMs: c.Retention,
		ResultRetentionMs: c.ResultRetention, RedeliveryHorizonMs: c.Horizon, EntityRetentionMs: c.EntityRetention},
		Paused: box.Paused(c.ConsumerKey), Counts: countsTo(box.ConsumerUsage(c.ConsumerKey))}
}

func countsTo(u inbox.Usage) *kvoncev1.ConsumerCounts {
	return &kvoncev1.ConsumerCounts{Records: u.Records, Bytes: u.Bytes,
		InProgress: u.InProgress, Released: u.Released, Uncertain: u.Uncertain, DeadLetters: u.Letters, Stopped: u.Stopped}
}

func statsTo(s inbox.Stats) *kvoncev1.InboxStats {
	return &kvoncev1.InboxStats{Records: s.Records, Bytes: s.Bytes, Consumers: s.Consumers, Entities: s.Entities, DeadLetters: s.Letters,
		InProgress: s.InProgress, Completed: s.Completed, Released: s.Released, Uncertain: s.Uncertain, Stale: s.Stale, Dead: s.Dead,
		Stopped: s.Stopped}
}
