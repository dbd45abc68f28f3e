package client

import (
	"context"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// RetryAll calls [Inbox.Retry] for each of a consumer's dead letters that matches the filter and
// can be retried. It skips those that arrive after it has started. A message that an operator
// stopped and rejected is retried only if the filter's Reason is "resolved". Memory use does not
// depend on the number of dead letters. See [BulkOptions] for errors and cancellation.
func (x Inbox) RetryAll(ctx context.Context, consumer string, f InboxFilter, o BulkOptions) (BulkSummary, error) {
	return retryVerdict(strings.EqualFold(f.Reason, reasonResolved)).all(ctx, x, consumer, f, o)
}

// DiscardAll calls [Inbox.Discard] for each of a consumer's dead letters that matches the filter.
// The zero filter matches all. It skips those that were retried and have not finished, and those
// that arrive after it has started. It also skips redriven and replaced ones, because they keep
// their messages from taking effect twice. See [BulkOptions] for errors and cancellation.
func (x Inbox) DiscardAll(ctx context.Context, consumer string, f InboxFilter, o BulkOptions) (BulkSummary, error) {
	return discardVerdict(false).all(ctx, x, consumer, f, o)
}

// RetryKeys is like [Inbox.RetryAll] for the named dead letters. It skips those that an operator
// rejected, because a list may come from an unfiltered listing; use [Inbox.Retry] for them.
func (x Inbox) RetryKeys(ctx context.Context, consumer string, keys []MessageRef, o BulkOptions) (BulkSummary, error) {
	return retryVerdict(false).named(ctx, x, consumer, keys, o)
}

// DiscardKeys is like [Inbox.DiscardAll] for the named dead letters, including redriven and
// replaced ones. It skips a key that has several, unless a version selects one.
func (x Inbox) DiscardKeys(ctx context.Context, consumer string, keys []MessageRef, o BulkOptions) (BulkSummary, error) {
	return discardVerdict(true).named(ctx, x, consumer, keys, o)
}

const (
	reasonRejected = "rejected"
	reasonResolved = "resolved"
)

// letterVerdict is a verdict that can be applied to many dead letters.
type letterVerdict struct {
	op   string
	call func(Inbox, context.Context, DeadLetter) (Meta, error)
	// skip returns the reason why the verdict does not apply to a dead letter, if there is one.
	skip func(*DeadLetter) BulkSkip
	// choose selects one of a key's several dead letters, or returns -1.
	choose func([]DeadLetter) int
}

// discardVerdict returns the verdict "discard". It applies to redriven and replaced dead letters
// only if they are named.
func discardVerdict(named bool) letterVerdict {
	skip := func(d *DeadLetter) BulkSkip {
		switch {
		case d.Retried: // it may hold the only copy of the payload if the message fails again
			return BulkRetried
		case !named && d.RedrivenAs != "":
			return BulkRedriven
		case !named && len(d.ReplacedBy) > 0:
			return BulkReplaced
		}
		return ""
	}
	return letterVerdict{op: "discard", call: Inbox.Discard, skip: skip, choose: func([]DeadLetter) int { return -1 }}
}

// retryVerdict returns the verdict "retry". It overrides an operator's earlier rejection only if
// resolved is set.
func retryVerdict(resolved bool) letterVerdict {
	skip := func(d *DeadLetter) BulkSkip {
		switch {
		case d.Retried:
			return BulkAlreadyDone
		case d.RedrivenAs != "":
			return BulkRedriven
		case len(d.ReplacedBy) > 0:
			return BulkReplaced
		case d.Reason != reasonRejected && !(resolved && d.NeverSent):
			return BulkNotRejected
		}
		return ""
	}
	choose := func(found []DeadLetter) int {
		if i := slices.IndexFunc(found, func(d DeadLetter) bool { return d.Retried }); i >= 0 {
			return i
		}
		return max(0, slices.IndexFunc(found, func(d DeadLetter) bool { return skip(&d) == "" }))
	}
	return letterVerdict{op: "retry", call: Inbox.Retry, skip: skip, choose: choose}
}

func (v letterVerdict) item(d *DeadLetter) BulkItem {
	return BulkItem{Key: d.Key, Fingerprint: d.Fingerprint, Version: d.Version, Skipped: v.skip(d)}
}

// all applies the verdict to the dead letters that match the filter. Those that are newer than the
// first page cost no call, so the listing overtakes any stream of new ones and ends.
func (v letterVerdict) all(
	ctx context.Context, x Inbox, consumer string, f InboxFilter, o BulkOptions,
) (BulkSummary, error) {
	var start, now uint64 // the cluster times of the first and the current page
	clock := func(read *readOptions) {
		read.onPage = func(clusterTime uint64) {
			if now = clusterTime; start == 0 {
				start = now
			}
			if o.OnPage != nil {
				o.OnPage()
			}
		}
	}
	return o.run(ctx, v.op, func(yield func(bulkTask, error) bool) {
		for d, err := range x.FindDeadLetters(ctx, consumer, f, clock) {
			item := v.item(&d)
			if d.First < between(start, now) {
				item.Skipped = BulkNew
			}
			task := func(ctx context.Context) BulkItem {
				return o.decide(x, item, func(x Inbox) (Meta, error) { return v.call(x, ctx, d) })
			}
			if !yield(task, err) {
				return
			}
		}
	})
}

// named applies the verdict to the named dead letters.
func (v letterVerdict) named(
	ctx context.Context, x Inbox, consumer string, keys []MessageRef, o BulkOptions,
) (BulkSummary, error) {
	return o.run(ctx, v.op, tasksFor(keys, func(ctx context.Context, ref MessageRef) BulkItem {
		var found []DeadLetter
		for d, err := range x.deadLetters(ctx, consumer, &kvoncev1.ListDeadLetters{MessageKey: []byte(ref.Key)}, nil) {
			if err != nil {
				return BulkItem{Key: ref.Key, Err: err}
			}
			found = append(found, d)
		}
		d, skipped := v.pick(found, ref.Version)
		if skipped != "" {
			return BulkItem{Key: ref.Key, Skipped: skipped}
		}
		return o.decide(x, v.item(d).expect(ref.Version), func(x Inbox) (Meta, error) { return v.call(x, ctx, *d) })
	}))
}

// pick selects the dead letter of a key that has the given version, or else the one that the
// verdict chooses.
func (v letterVerdict) pick(found []DeadLetter, version string) (*DeadLetter, BulkSkip) {
	if len(found) == 0 {
		return nil, BulkNotFound
	}
	i := slices.IndexFunc(found, func(d DeadLetter) bool { return len(found) == 1 || (version != "" && d.Version == version) })
	if i < 0 {
		i = v.choose(found)
	}
	switch {
	case i >= 0:
		return &found[i], ""
	case version != "":
		return nil, BulkChanged
	}
	return nil, BulkAmbiguous
}
