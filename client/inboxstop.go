package client

import (
	"context"
	"iter"
	"unicode/utf8"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Stop holds a message, whatever its fingerprint and even if it has no record yet. Workers get
// [ErrStopped] and wait. A worker that holds the lease cannot renew it, but can still complete the
// message. Once the lease has expired, [Inbox.ResolveApplied], [Inbox.ResolveNotApplied] and
// [Inbox.ResolveDead] accept the message.
//
// The stop lasts until [Inbox.Unstop], or until the message is resolved, completes or becomes
// stale. The reason is a note of at most 1,024 bytes for other operators, and may be empty. Stop is
// idempotent. It returns [ErrRefused] if the message has already completed or is stale.
func (x Inbox) Stop(ctx context.Context, consumer, key, reason string) (Meta, error) {
	if !utf8.ValidString(reason) {
		return Meta{}, invalidField("stop", "the reason is not valid UTF-8")
	}
	return x.change(ctx, "stop", &kvoncev1.InboxCall{Consumer: []byte(consumer), MessageKey: []byte(key),
		Kind: &kvoncev1.InboxCall_Stop{Stop: &kvoncev1.Stop{Reason: reason}}})
}

// Unstop undoes [Inbox.Stop]. It also succeeds if the message is not stopped.
func (x Inbox) Unstop(ctx context.Context, consumer, key string) (Meta, error) {
	return x.change(ctx, "unstop", &kvoncev1.InboxCall{Consumer: []byte(consumer), MessageKey: []byte(key),
		Kind: &kvoncev1.InboxCall_Unstop{Unstop: &kvoncev1.Unstop{}}})
}

// Stopped iterates over a consumer's stopped messages in key order. The State of a message that has
// no record is [MessageUnrecorded]. It reads in pages and stops after an error.
func (x Inbox) Stopped(ctx context.Context, consumer string, options ...ReadOption) iter.Seq2[MessageRecord, error] {
	return listing[*kvoncev1.MessageRecord, MessageRecord]{
		op: "stopped messages", elements: (*kvoncev1.InboxView).GetStopped, convert: messageRecordOf,
		after: func(last *kvoncev1.MessageRecord, limit uint64) *kvoncev1.InboxRead {
			return &kvoncev1.InboxRead{Consumer: []byte(consumer), Kind: &kvoncev1.InboxRead_Stopped{
				Stopped: &kvoncev1.ListStopped{AfterMessageKey: last.GetMessageKey(), Limit: limit}}}
		},
	}.read(ctx, x, options)
}
