package client

import (
	"context"
	"iter"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// DeadLetter is a dead-lettered message, identified by Consumer, Key and Fingerprint.
type DeadLetter struct {
	Consumer, Key string
	// Fingerprint identifies this message; Original identifies the message that owns the key.
	Fingerprint, Original []byte
	// Reason is key_conflict (the key belongs to a different message), rejected (by a worker) or
	// resolved (by an operator). Text is the worker's or operator's explanation.
	Reason, Text  string
	CorrelationID string
	// Count is the number of deliveries. First and Last are the ages of the first and last
	// delivery, in cluster time.
	Count       uint64
	First, Last time.Duration
	// FirstAt and LastAt are the UTC times of those deliveries, or zero if unknown; see
	// [MessageRecord.Since].
	FirstAt, LastAt time.Time
	// Payload is the stored prefix of the body. PayloadBytes is the full length, or 0 if unknown.
	Payload      []byte
	PayloadBytes uint64
	// RedrivenAs is the new message key given to [Inbox.Redrive], or empty.
	RedrivenAs string
	// Retried reports that [Inbox.Retry] has allowed the message to run again, and that the message
	// has not completed yet.
	Retried bool
	// DownstreamKey is the idempotency key for the message's external side effects.
	DownstreamKey string
	// ReplacedBy is the fingerprint that [Inbox.RetryCorrected] admitted in place of this message.
	// If it is set, the dead letter cannot be retried or redriven.
	ReplacedBy []byte
	// NeverSent reports that an operator stopped and rejected a message that cannot have had a side
	// effect. Unlike other resolved messages, it can be retried.
	NeverSent bool
	// Version is the argument for [Inbox.IfVersion].
	Version string
}

// DeadLetters iterates over a consumer's dead letters in key order, without payloads. It reads in
// pages and stops after an error.
func (x Inbox) DeadLetters(ctx context.Context, consumer string, options ...ReadOption) iter.Seq2[DeadLetter, error] {
	return x.deadLetters(ctx, consumer, &kvoncev1.ListDeadLetters{}, options)
}

// DeadLettersOf iterates over a message key's dead letters, one per fingerprint, with payloads.
func (x Inbox) DeadLettersOf(ctx context.Context, consumer, key string, options ...ReadOption) iter.Seq2[DeadLetter, error] {
	return x.deadLetters(ctx, consumer, &kvoncev1.ListDeadLetters{MessageKey: []byte(key), Payloads: true}, options)
}

func (x Inbox) deadLetters(ctx context.Context, consumer string, filter *kvoncev1.ListDeadLetters, options []ReadOption) iter.Seq2[DeadLetter, error] {
	return listing[*kvoncev1.DeadLetter, DeadLetter]{
		op: "dead letters", elements: (*kvoncev1.InboxView).GetDeadLetters,
		convert: func(d *kvoncev1.DeadLetter, now uint64) DeadLetter { return deadLetterOf(consumer, d, now) },
		cursor: func(c *kvoncev1.InboxCursor) *kvoncev1.DeadLetter {
			return &kvoncev1.DeadLetter{MessageKey: c.GetMessageKey(), Fingerprint: c.GetFingerprint()}
		},
		after: func(last *kvoncev1.DeadLetter, limit uint64) *kvoncev1.InboxRead {
			return &kvoncev1.InboxRead{Consumer: []byte(consumer), Kind: &kvoncev1.InboxRead_DeadLetters{DeadLetters: &kvoncev1.ListDeadLetters{
				MessageKey: filter.GetMessageKey(), Payloads: filter.GetPayloads(), Filter: filter.GetFilter(), Limit: limit,
				AfterMessageKey: last.GetMessageKey(), AfterFingerprint: last.GetFingerprint()}}}
		},
	}.read(ctx, x, options)
}

func deadLetterOf(consumer string, d *kvoncev1.DeadLetter, now uint64) DeadLetter {
	return DeadLetter{
		Consumer: consumer, Key: string(d.GetMessageKey()), Fingerprint: d.GetFingerprint(), Original: d.GetOriginalFingerprint(),
		Reason: strings.ToLower(d.GetReason().String()), Text: d.GetText(), CorrelationID: d.GetCorrelationId(),
		Count: d.GetCount(), First: between(d.GetFirstMs(), now), Last: between(d.GetLastMs(), now),
		FirstAt: wallTime(d.GetFirstUnixMs()), LastAt: wallTime(d.GetLastUnixMs()),
		Payload: d.GetPayload(), PayloadBytes: d.GetPayloadBytes(), RedrivenAs: string(d.GetRedrivenAs()),
		DownstreamKey: d.GetDownstreamKey(),
		Retried:       d.GetRetried(), ReplacedBy: d.GetReplacedBy(), NeverSent: d.GetNeverSent(), Version: d.GetVersion(),
	}
}

// Redriven is the result of [Inbox.Redrive].
type Redriven struct {
	Meta
	// Payload is the stored prefix of the body, and may be shorter than PayloadBytes.
	Payload      []byte
	PayloadBytes uint64
}

// Redrive assigns a new message key to a dead letter, and returns the payload for the caller to
// republish. requestKey is an idempotency key of at most 1,024 bytes of UTF-8: the same request
// from any client returns the same response. If the outcome is unknown, repeat the call.
//
// It returns [ErrRefused] if newKey is in use or another request has redriven the dead letter, and
// [ErrNotFound] if the dead letter does not exist.
func (x Inbox) Redrive(ctx context.Context, d DeadLetter, newKey, requestKey string) (Redriven, error) {
	const op = "redrive"
	if !utf8.ValidString(requestKey) {
		return Redriven{}, invalidField(op, "the request key is not valid UTF-8")
	}
	m := d.call()
	m.Kind = &kvoncev1.InboxCall_Redrive{Redrive: &kvoncev1.Redrive{Fingerprint: d.Fingerprint, NewMessageKey: []byte(newKey), RedriveKey: requestKey}}
	cmd, err := x.verdict(op, m)
	if err != nil {
		return Redriven{}, err
	}
	resp, failure := x.client.Consumer(d.Consumer).submit(ctx, cmd, nil)
	if failure != nil {
		return Redriven{}, failure
	}
	return Redriven{convert.Meta(resp.Node, resp.Response), resp.result().GetPayload(), resp.result().GetPayloadBytes()}, nil
}

// Retry allows a rejected message to run again under its original key, and resets its failure
// count. It does not deliver the message: the broker must redeliver it. The dead letter remains
// until the message completes, and cannot be redriven in the meantime. Retry is idempotent.
//
// It returns [ErrRefused] if the dead letter was redriven or replaced, if its reason is not
// "rejected" and NeverSent is false, or if another dead letter of its key was redriven. It returns
// [ErrNotFound] if the dead letter does not exist.
func (x Inbox) Retry(ctx context.Context, d DeadLetter) (Meta, error) {
	m := d.call()
	m.Kind = &kvoncev1.InboxCall_Retry{Retry: &kvoncev1.Retry{Fingerprint: d.Fingerprint}}
	return x.change(ctx, "retry", m)
}

// RetryCorrected is like [Inbox.Retry], but admits a corrected body with the given fingerprint in
// place of the rejected one, which can then never be retried or redriven. If the corrected body has
// already been delivered, its fingerprint is that of the key's "key_conflict" dead letter, which is
// deleted when the message completes. RetryCorrected is idempotent.
func (x Inbox) RetryCorrected(ctx context.Context, d DeadLetter, fingerprint []byte) (Meta, error) {
	m := d.call()
	m.Kind = &kvoncev1.InboxCall_RetryCorrected{
		RetryCorrected: &kvoncev1.RetryCorrected{Fingerprint: d.Fingerprint, NewFingerprint: fingerprint}}
	return x.change(ctx, "retry", m)
}

// Discard deletes a dead letter. It returns [ErrNotFound] if the dead letter does not exist.
func (x Inbox) Discard(ctx context.Context, d DeadLetter) (Meta, error) {
	m := d.call()
	m.Kind = &kvoncev1.InboxCall_Discard{Discard: &kvoncev1.Discard{Fingerprint: d.Fingerprint}}
	return x.change(ctx, "discard", m)
}

// call returns an inbox call that is addressed to the dead letter's message.
func (d *DeadLetter) call() *kvoncev1.InboxCall {
	return &kvoncev1.InboxCall{Consumer: []byte(d.Consumer), MessageKey: []byte(d.Key)}
}
