package client

import (
	"bytes"
	"context"
)

// ResolveKeysApplied calls [Inbox.ResolveApplied] with the same result for each named message that
// is uncertain or stopped. There is no variant that takes a filter, because each message's outcome
// must be looked up downstream. See [BulkOptions] for errors and cancellation.
func (x Inbox) ResolveKeysApplied(
	ctx context.Context, consumer string, keys []MessageRef, result []byte, o BulkOptions,
) (BulkSummary, error) {
	return x.resolveKeys(ctx, consumer, keys, MessageCompleted, o, func(ctx context.Context, x Inbox, key string) (Meta, error) {
		return x.ResolveApplied(ctx, consumer, key, result)
	})
}

// ResolveKeysNotApplied is like [Inbox.ResolveKeysApplied] for [Inbox.ResolveNotApplied]. Give
// versions if you may repeat it: a message can run and become uncertain again in the meantime, and
// your finding does not cover that attempt.
func (x Inbox) ResolveKeysNotApplied(
	ctx context.Context, consumer string, keys []MessageRef, o BulkOptions,
) (BulkSummary, error) {
	return x.resolveKeys(ctx, consumer, keys, MessageReleased, o, func(ctx context.Context, x Inbox, key string) (Meta, error) {
		return x.ResolveNotApplied(ctx, consumer, key)
	})
}

// ResolveKeysDead is like [Inbox.ResolveKeysApplied] for [Inbox.ResolveDead].
func (x Inbox) ResolveKeysDead(
	ctx context.Context, consumer string, keys []MessageRef, reason string, o BulkOptions,
) (BulkSummary, error) {
	return x.resolveKeys(ctx, consumer, keys, MessageDead, o, func(ctx context.Context, x Inbox, key string) (Meta, error) {
		return x.ResolveDead(ctx, consumer, key, reason)
	})
}

// resolveKeys applies a verdict that leads to the given state.
func (x Inbox) resolveKeys(
	ctx context.Context, consumer string, keys []MessageRef, leadsTo MessageState, o BulkOptions,
	verdict func(ctx context.Context, x Inbox, key string) (Meta, error),
) (BulkSummary, error) {
	return o.run(ctx, "resolve", tasksFor(keys, func(ctx context.Context, ref MessageRef) BulkItem {
		m, err := x.Message(ctx, consumer, ref.Key)
		if err != nil {
			return BulkItem{Key: ref.Key}.withError(err)
		}
		item := BulkItem{Key: m.Key, Fingerprint: m.Fingerprint, Version: m.Version, Skipped: skipResolve(&m, leadsTo)}
		if item.Skipped == BulkAlreadyDone && leadsTo == MessageDead {
			item.Skipped, item.Err = x.skipDead(ctx, consumer, &m)
		}
		if item.Err != nil {
			return item
		}
		return o.decide(x, item.expect(ref.Version), func(x Inbox) (Meta, error) { return verdict(ctx, x, ref.Key) })
	}))
}

func skipResolve(m *MessageRecord, leadsTo MessageState) BulkSkip {
	resolvable := m.State == MessageUncertain || m.Stopped
	switch {
	case resolvable && m.Lease > 0:
		return BulkLeased
	case resolvable:
		return ""
	case m.State == leadsTo && !m.MaybeSent:
		return BulkAlreadyDone
	}
	return BulkNotUncertain
}

// skipDead returns the reason to skip a dead message. The verdict "dead" is not done if a worker
// rejected the message, because a bulk retry would still readmit it.
func (x Inbox) skipDead(ctx context.Context, consumer string, m *MessageRecord) (BulkSkip, error) {
	for d, err := range x.DeadLettersOf(ctx, consumer, m.Key) {
		if err != nil {
			return "", err
		}
		if d.Reason == reasonRejected && bytes.Equal(d.Fingerprint, m.Fingerprint) {
			return BulkNotUncertain, nil
		}
	}
	return BulkAlreadyDone, nil
}
